# What the wrappers of `mosrun --wide` share. They are run by `bash -p`, which passes exported functions on, as dash
# does not, and reads no start-up file. Their variables have a prefix, so that they replace none of the caller's.

IFS=, read -r om_build_jobs om_cpus om_home_cpus <<<"${OPENMOSIX_WIDE-}"
# For jobs that would all run at once: JOBS_PER_CPU of mosctl_nproc.py. Most jobs of a build wait at home.
om_jobs=$((2 * om_cpus))

# A process stays at home if it is bound to some processors, or is in a sandbox. The user namespace of a sandbox maps
# at most one user. The other namespaces tell nothing, because a process that is away has its own too.
om_is_wide() {
    local om_users
    [[ $om_home_cpus && -d /proc/self ]] || return
    if [[ -e /proc/self/uid_map ]]; then
        read -r _ _ om_users </proc/self/uid_map && ((om_users > 1)) || return
    fi
    (($(OMP_NUM_THREADS='' OMP_THREAD_LIMIT='' command -p nproc) >= om_home_cpus))
}

om_make_has_jobs() { [[ " ${MAKEFLAGS-}" =~ \ (-?[A-Za-z]*j[0-9\ ]|-j|--jobs) ]]; }

om_avoid_io_uring() {
    if [[ $om_home_cpus && -r ${OPENMOSIX_WIDE_PRELOAD-} && ${LD_PRELOAD-} != *"$OPENMOSIX_WIDE_PRELOAD"* ]]; then
        export LD_PRELOAD=${LD_PRELOAD:+$LD_PRELOAD }$OPENMOSIX_WIDE_PRELOAD
    fi
}

# om_unwrap [NAME]: takes that wrapper out of PATH, or all wrappers. A build tool must see none, because it stores the
# paths of the programs that it finds.
om_unwrap() {
    local om_path=:$PATH:
    while [[ $om_path =~ ^(.*):[^:]*/wide_tools/${1-[a-z]+}/?(:.*)$ ]]; do
        om_path=${BASH_REMATCH[1]}${BASH_REMATCH[2]}
    done
    om_path=${om_path#:}
    PATH=${om_path%:}
}

# The next program of this name may be a shim, such as pyenv's, that searches PATH again. It must not find the wrapper.
om_run() {
    om_unwrap "${0##*/}"
    hash "${0##*/}" 2>&- || { echo "${0##*/}: command not found" >&2; exit 127; }
    exec "${0##*/}" "$@"
}
