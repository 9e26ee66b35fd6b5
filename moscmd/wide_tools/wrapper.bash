# What the wrappers of `mosrun --wide` share. They are run by `bash -p`, which passes exported functions on, as dash
# does not, and reads no start-up file. Their variables have a prefix, so that they replace none of the caller's.

IFS=, read -r om_jobs om_cpus om_home_cpus <<<"${OPENMOSIX_WIDE-}"

# om_find NAME: the program that PATH gives without the wrappers.
om_find() {
    type -aP "$1" | while IFS= read -r file; do
        [[ $file == */wide_tools/$1/$1 ]] || { printf '%s\n' "$file"; break; }
    done
}

# A process that is bound to some processors stays at home.
om_is_wide() {
    [[ $om_home_cpus ]] && (($(OMP_NUM_THREADS='' OMP_THREAD_LIMIT='' command -p nproc) >= om_home_cpus))
}

om_make_has_jobs() { [[ " ${MAKEFLAGS-}" =~ \ (-?[A-Za-z]*j[0-9\ ]|-j|--jobs) ]]; }

om_run() {
    om_program=$(om_find "${0##*/}")
    [[ $om_program ]] || { echo "${0##*/}: command not found" >&2; exit 127; }
    exec "$om_program" "$@"
}
