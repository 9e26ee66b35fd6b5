"""What a guest may use below /dev, /proc and /sys, which are not home's.  Pure.

The list is closed.  A process that uses any other path there, or lists a directory above one of these, is recalled.
"""

from __future__ import annotations

from typing import Final

_THE_SAME: Final = "it behaves alike on every node"
_OWN: Final = "it concerns only the process's own tree"
_HOMES: Final = "it is carried to home by MFS or a relay"
_NODE: Final = "it describes the processors, memory or kernel of the node on which the process runs"
_COPIED: Final = "it is a copy of home's"
_OURS: Final = "it belongs to openMosix"
_UNCONFINED: Final = "it is empty, which means no limits; libselinux and language runtimes look there at every start"

_TABLE: Final = {
    "/dev": {
        _THE_SAME: "null zero full random urandom",
        _OWN: "fd stdin stdout stderr ptmx",
        _HOMES: "tty pts shm",
        _OURS: ".om .terminals",
    },
    "/proc": {
        _OWN: "self thread-self",
        _COPIED: "mounts",
        _NODE: "cpuinfo meminfo stat loadavg uptime vmstat zoneinfo buddyinfo schedstat pressure "
        "pagetypeinfo slabinfo vmallocinfo kpagecount kpageflags kpagecgroup softirqs timer_list kallsyms execdomains "
        "version version_signature cmdline config.gz filesystems cgroups crypto sys",
    },
    "/sys": {
        _NODE: "devices/system devices/cpu devices/cpu_atom devices/cpu_core kernel/mm",
        _UNCONFINED: "fs/cgroup fs/selinux",
    },
}
"""Directory -> the reason why a host can serve them -> paths in it.  Each includes all that is below it."""
SERVED: Final = {top: tuple(" ".join(reasons.values()).split()) for top, reasons in _TABLE.items()}


def needs_home(path: str) -> bool:
    """Whether a process is recalled when it opens this absolute path, which has no symbolic links."""
    top, _, rest = path[1:].partition("/")
    if f"/{top}" not in SERVED or (top == "proc" and (not rest or rest[0].isdigit())):
        return False
    return not any(f"{rest}/".startswith(f"{served}/") for served in SERVED[f"/{top}"])
