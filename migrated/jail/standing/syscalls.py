"""What a placed job may do: the rules of `syscall_table`, and more calls that are intercepted.  Does no I/O.

A placed job has no network, and cannot become a local guest.  It is recalled before it gets into a state that a restore
in place could not recreate.

exit_group(2) is not intercepted, although it can leave orphans.  An intercepted call can fail with EINTR, and glibc's
_exit then crashes.
"""

from __future__ import annotations

import dataclasses
import os
from collections.abc import Mapping
from typing import Final

from migrated.core import syscall_filter
from migrated.core.recall import Cause
from migrated.core.syscall_rules import SCRATCH_MARK, ByArgument, Recall, Rule
from migrated.core.syscall_table import ANYWHERE, AT_HOME, EMULATED, RECALL, STATS_OPTION, TABLE, entry_for

_RULES: Final = dict(TABLE.values())
_MAP_SHARED_ANONYMOUS, _AF_UNIX, _PR_SET_CHILD_SUBREAPER, _TIOCSCTTY = 0x21, 1, 36, 0x540E
_F_SETLK, _F_SETLKW = 6, 7
_CLONE_FS_OR_FILES, _CLONE_PIDFD = 0x600, 0x1000
_SOCK_DGRAM, _SOCK_RAW, _SOCK_TYPE = 2, 3, 0xF
_O_NEW: Final = os.O_CREAT | os.O_EXCL


def _recall(action: str) -> Recall:
    return Recall(Cause.SYSTEM_CALL, action)


def _except(name: str, cases: Mapping[tuple[int, ...], Rule]) -> Rule:
    """The rule of a call that depends on an argument, with other verdicts for some of its values."""
    rule = _RULES[name]
    assert isinstance(rule, ByArgument)
    return dataclasses.replace(rule, cases={**cases, **rule.cases})


def _unless_flagged(name: str, flags: int, recall: Recall) -> Rule:
    """The rule of a call, unless its first argument has one of `flags`."""
    return ByArgument(0, {(0,): _RULES[name]}, recall, mask=flags)


def _open(flags: int) -> Rule:
    """Intercept every open that could succeed on a FIFO of home.  `flags`: the number of that argument.

    A blocking open for reading needs no interception.  It finds no writer on the host, and waits for its recall.
    """
    unless_read = ByArgument(flags, {(os.O_RDONLY,): AT_HOME}, EMULATED, mask=os.O_ACCMODE | os.O_NONBLOCK)
    unless_new = ByArgument(flags, {(_O_NEW,): AT_HOME}, unless_read, mask=_O_NEW)
    return ByArgument(flags, {(0,): unless_new}, AT_HOME, mask=os.O_DIRECTORY | os.O_PATH)


_LOCK: Final = _recall("lock a file")
"""The file server knows a lock's holder by its PID in the standing jail, so it could not hand the lock over."""
_SYSTEM_V: Final = _recall("create or look up a System V object")
_SHARED_MEMORY: Final = ByArgument(4, {(SCRATCH_MARK,): ANYWHERE}, _recall("create shared memory"))
_SERVER: Final = _recall("give a socket a name")
_SOCKET: Final = ByArgument(0, {(_AF_UNIX,): ANYWHERE}, _recall("use the network"))
_PAIR: Final = ByArgument(1, {(_SOCK_DGRAM, _SOCK_RAW): _recall("create datagram sockets")}, _SOCKET, mask=_SOCK_TYPE)
_PIDFD: Final = _recall("open a pidfd")
_CHANGED: Final[dict[str, Rule]] = {
    "open": _open(1),
    "openat": _open(2),
    "creat": RECALL,  # these two are rare, and can open a FIFO too
    "openat2": RECALL,
    "mmap": ByArgument(3, {(_MAP_SHARED_ANONYMOUS,): _SHARED_MEMORY}, _RULES["mmap"], mask=_MAP_SHARED_ANONYMOUS),
    "memfd_create": _recall("create a memfd"),
    "shmget": _SYSTEM_V,
    "semget": _SYSTEM_V,
    "msgget": _SYSTEM_V,
    "flock": _LOCK,
    "fcntl": _except("fcntl", {(_F_SETLK, _F_SETLKW): _LOCK}),
    "chroot": _recall("change its root directory"),
    "pidfd_open": _PIDFD,
    "clone": _unless_flagged("clone", _CLONE_PIDFD, _PIDFD),
    "unshare": _unless_flagged("unshare", _CLONE_FS_OR_FILES, _recall("unshare its directory or descriptors")),
    "timer_create": _recall("create a POSIX timer"),
    "prctl": _except("prctl", {(_PR_SET_CHILD_SUBREAPER,): _recall("become a subreaper")}),
    "ioctl": _except("ioctl", {(_TIOCSCTTY,): _recall("take a controlling terminal")}),
    "socket": _SOCKET,
    "socketpair": _PAIR,
    "bind": _SERVER,
    "listen": _SERVER,
    "connect": EMULATED,
    "sendto": ByArgument(5, {(0,): AT_HOME}, EMULATED),  # by the length of the address
}


def placed_entry_for(number: int) -> tuple[str, Rule]:
    """The name and rule of any system call of a placed job."""
    name, rule = entry_for(number)
    return name, _CHANGED.get(name, rule)


def placed_filter(pid: int, children: range, *, stats: bool) -> bytes:
    """The seccomp filter of the job `pid`.  `stats`: intercept the calls that file identity needs."""
    options = frozenset([STATS_OPTION] if stats else [])
    return syscall_filter.compile_filter([pid], children, options, allows_i386=False, entries=placed_entry_for)
