"""What a guest may use below /dev, /proc and /sys, which are not home's.  Pure.

The list is closed.  For any other path there, home is asked whether it exists, and if so the process is recalled.  So
is a process that lists a directory above one of these paths, or /dev/pts.
"""

import re
from collections.abc import Container
from typing import Final

from migrated.catch.description import ProgramStart
from migrated.core.deleted_suffix import DELETED
from migrated.jail.spec import JailSpec

STAND_INS: Final = "/dev/.home"
"""A directory in a jail.  A path below it stands for the same path at home, and is mounted where that is to be."""

_THE_SAME: Final = "it behaves alike on every node"
_OWN: Final = "it concerns only the process's own tree"
_HOMES: Final = "it is carried to home by MFS or a relay"
_NODE: Final = "it describes the processors, memory or kernel of the node on which the process runs"
_OURS: Final = "it belongs to openMosix"
_NO_POLICY: Final = "it is empty, and a process with a security label is refused; libselinux looks there at every start"
_READ_AT_HOME: Final = "each read from its start fetches the file from home"

_TABLE: Final = {
    "/dev": {
        _THE_SAME: "null zero full random urandom",
        _OWN: "fd stdin stdout stderr",
        _HOMES: "tty pts shm",
        _OURS: ".om",
    },
    "/proc": {
        _OWN: "self thread-self",
        _NODE: "cpuinfo meminfo stat loadavg uptime vmstat zoneinfo buddyinfo schedstat pressure swaps iomem mtrr "
        "pagetypeinfo slabinfo vmallocinfo kpagecount kpageflags kpagecgroup interrupts irq softirqs timer_list "
        "kallsyms execdomains version version_signature cmdline config.gz filesystems cgroups crypto "
        "sys/vm sys/kernel/ostype sys/kernel/osrelease sys/kernel/version",
        _READ_AT_HOME: "sys self/mounts self/mountinfo self/cgroup self/uid_map self/net/if_inet6 self/net/ipv6_route "
        "self/net/route self/net/dev self/net/snmp self/net/snmp6 self/net/netstat self/net/sockstat "
        "self/net/sockstat6 diskstats partitions",
    },
    "/sys": {
        _NODE: "devices/system devices/cpu devices/cpu_atom devices/cpu_core kernel/mm",
        _NO_POLICY: "fs/selinux",
        _READ_AT_HOME: "fs/cgroup devices/virtual/dmi",
    },
}
"""Directory -> the reason why a guest may use them -> paths in it.  Each includes all that is below it."""
SERVED: Final = {
    top: tuple(path for reason, paths in reasons.items() if reason != _READ_AT_HOME for path in paths.split())
    for top, reasons in _TABLE.items()
}
"""The paths that the host serves itself."""
_TOPS: Final = tuple(f"{top}/" for top in SERVED)
_SERVED_PREFIXES: Final = tuple(f"{top}/{path}/" for top, paths in SERVED.items() for path in paths)
_FETCHED: Final = tuple(f"{top}/{path}/" for top in _TABLE for path in _TABLE[top].get(_READ_AT_HOME, "").split())
PROCESS_FILES: Final = tuple(dict.fromkeys(path.split("/")[3] for path in _FETCHED if path.startswith("/proc/self/")))
"""The entries of /proc/PID that would describe the jail.  They are covered by the stand-ins for those of /proc/self."""
ANCESTORS: Final = ("/proc/parent", "/proc/leader")
"""The stand-ins that cover the directories of a guest's parent and session leader, which in a jail are placeholders."""
OWN_TERMINAL: Final = "/dev/tty"
"""It is covered for a guest that has left without a descriptor for its controlling terminal."""
OF_AN_ANCESTOR: Final = re.compile(r"/proc/(parent|leader|\d+)/(comm|cmdline|stat|status)")
"""The files there that are fetched from home if they are the user's.  Programs read them to identify their shell."""
TO_A_DEVICE: Final = re.compile(r"/sys/block(/[^/]+)?|/sys/class(/[^/]+){0,2}|/sys/devices/.+")
"""Home also answers for the directories and links there, so that a look for a device that home lacks is no recall."""
_OF_A_PROCESS: Final = re.compile(r"/proc/(\d+)(/task/\d+)?(?=/|$)")


def is_fetched(path: str) -> bool:
    """Whether a guest may look up and read this path, with home's answer.  Also true for the directories above."""
    is_listed = any(f"{path}/".startswith(one) or one.startswith(f"{path}/") for one in _FETCHED)
    return is_listed or OF_AN_ANCESTOR.fullmatch(path) is not None


def ancestors_of(spec: JailSpec | ProgramStart) -> dict[str, str]:
    """The directories in /proc of a jail's placeholders other than init, each with its stand-in."""
    pairs = zip((spec.ppid, spec.sid), ANCESTORS, strict=True)
    return {f"/proc/{pid}": STAND_INS + name for pid, name in pairs if pid not in (0, 1, spec.pid)}


def covers_of(spec: JailSpec | ProgramStart) -> dict[str, str]:
    """The paths that only home can serve for this guest, each with its stand-in."""
    return ancestors_of(spec) | ({OWN_TERMINAL: STAND_INS + OWN_TERMINAL} if spec.lacks_terminal else {})


def with_ancestor(path: str, spec: JailSpec) -> str:
    """`path`, with the real directory in place of one of ANCESTORS."""
    for name, pid in zip(ANCESTORS, (spec.ppid, spec.sid), strict=True):
        if f"{path}/".startswith(f"{name}/"):
            return f"/proc/{pid}{path.removeprefix(name)}"
    return path


def needs_home(path: str) -> bool:
    """Whether a host lacks this absolute path, which has no symbolic links, or has another file there."""
    if found := _OF_A_PROCESS.match(path):
        return f"{path}/".startswith("/net/", found.end())
    return path == "/dev/pts" or (f"{path}/".startswith(_TOPS) and not f"{path}/".startswith(_SERVED_PREFIXES))


def is_covered_later(path: str, tree: Container[int]) -> bool:
    """Whether an open file of this path would describe the jail after a move: it is restored before /proc is covered.

    `tree`: the PIDs that move.
    """
    found = _OF_A_PROCESS.match(path)
    if found is None or path.endswith(DELETED):  # that process has ended
        return False
    return int(found[1]) not in tree or path[found.end() + 1 :] in (*PROCESS_FILES, "stat")
