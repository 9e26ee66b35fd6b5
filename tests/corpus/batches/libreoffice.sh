# Tables with formulas become workbooks, and those become tables of values.  Instances must not share a profile.
recalculate() {
    office="soffice --headless -env:UserInstallation=file://$PWD/profile$1"
    seq 8000 | awk -v n="$1" '{ print $1 * n ",=SQRT(A" NR ")+SUM(A1:A" NR ")" }' >"$1.csv"
    $office --convert-to xlsx "$1.csv"
    $office --convert-to csv --outdir out "$1.xlsx"
    test -s "out/$1.csv"
}
export -f recalculate
seq 4 | xargs -P4 -n1 bash -ec 'recalculate "$0"'
