# Simulated reads are aligned, sorted and indexed: pipelines of programs with threads.
awk 'BEGIN { srand(1); print ">chr1"; while (n++ < 1200000) printf "%s%s", substr("ACGT", 1 + int(4 * rand()), 1), n % 60 ? "" : "\n" }' >genome.fa
bwa index genome.fa
align() {
    wgsim -S "$1" -N 30000 genome.fa "$1.1.fq" "$1.2.fq" >"out/$1.mutations"
    bwa mem -t 2 genome.fa "$1.1.fq" "$1.2.fq" | samtools sort -@ 2 -m 4M -o "out/$1.bam"
    samtools index "out/$1.bam"
}
export -f align
seq 6 | xargs -P3 -n1 bash -eo pipefail -c 'align "$0"'
