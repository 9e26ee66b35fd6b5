"""What a placed job may do: the rules of `syscall_table`, and more calls that are intercepted.  Does no I/O.

A placed job has no network.  It is recalled before it gets into a state that a restore in place could not recreate.
That is a precaution: if the recall fails, the call runs on the host.
"""

import dataclasses
import errno
import os
from collections.abc import Mapping
from typing import Final

from migrated.core import syscall_filter
from migrated.core.recall import Cause
from migrated.core.root_rules import for_user
from migrated.core.syscall_rules import SCRATCH_MARK, ByArgument, Recall, Rule
from migrated.core.syscall_table import (
    ANYWHERE,
    AT_HOME,
    EMULATED,
    POLLS_OPTION,
    STATS_OPTION,
    TABLE,
    UNIX_SOCKET,
    entry_for,
    unless_packets,
)

_RULES: Final = dict(TABLE.values())
_MAP_SHARED_ANONYMOUS, _AF_UNIX = 0x21, 1
_F_GETLK, _F_SETLK, _F_SETLKW, _F_OFD_GETLK = 5, 6, 7, 36
_MAP_SHARED, _PROT_READ = 1, 1
_CLONE_PIDFD, _CLONE_THREAD, _CLONE3 = 0x1000, 0x10000, 435
_O_NEW: Final = os.O_CREAT | os.O_EXCL


def _recall(action: str) -> Recall:
    return Recall(Cause.SYSTEM_CALL, action)


def _precaution(action: str) -> Recall:
    return Recall(Cause.PRECAUTION, action)


def _narrowed(rule: Rule, stricter: Rule) -> Rule:
    """`rule`, with `stricter` wherever it allows the call.  So a precaution never replaces another recall."""
    if isinstance(rule, ByArgument):
        cases = {values: _narrowed(case, stricter) for values, case in rule.cases.items()}
        return dataclasses.replace(rule, cases=cases, otherwise=_narrowed(rule.otherwise, stricter))
    return stricter if rule in (ANYWHERE, AT_HOME) else rule


def _except(name: str, cases: Mapping[tuple[int, ...], Rule]) -> Rule:
    """The rule of a call that depends on an argument, with other verdicts for some of its values."""
    rule = _RULES[name]
    assert isinstance(rule, ByArgument)
    return dataclasses.replace(rule, cases={**cases, **rule.cases, **cases})


def _unless_flagged(name: str, flags: int, recall: Recall) -> Rule:
    """The rule of a call, but `recall` if its first argument has one of `flags`."""
    return _narrowed(_RULES[name], ByArgument(0, {(0,): ANYWHERE}, recall, mask=flags))


def _sockets(unix: Rule) -> Rule:
    return ByArgument(0, {(_AF_UNIX,): unix}, _recall("use the network"))


def _open(flags: int) -> Rule:
    """Intercept the opens by which a client joins a FIFO jobserver.  `flags`: the number of that argument.

    A blocking open for reading is too frequent for that.  It causes a recall, like the open of any other FIFO.
    """
    unless_read = ByArgument(flags, {(os.O_RDONLY,): AT_HOME}, EMULATED, mask=os.O_ACCMODE | os.O_NONBLOCK)
    unless_new = ByArgument(flags, {(_O_NEW,): AT_HOME}, unless_read, mask=_O_NEW)
    return ByArgument(flags, {(0,): unless_new}, AT_HOME, mask=os.O_DIRECTORY | os.O_PATH)


_LOCK: Final = _recall("lock a file")
_LOCK_TEST: Final = _recall("ask which process holds a lock")
_SHARED_MEMORY: Final = ByArgument(4, {(SCRATCH_MARK,): ANYWHERE}, _precaution("create shared memory"))
_SERVER: Final = _recall("give a socket a name")
_PIDFD: Final = "open a pidfd"
_CHANGED: Final[dict[str, Rule]] = {
    "open": _open(1),
    "openat": _open(2),
    "mmap": _narrowed(
        _RULES["mmap"], ByArgument(3, {(_MAP_SHARED_ANONYMOUS,): _SHARED_MEMORY}, ANYWHERE, mask=_MAP_SHARED_ANONYMOUS)
    ),
    "flock": _LOCK,
    "fcntl": _except("fcntl", {(_F_SETLK, _F_SETLKW): _LOCK, (_F_GETLK, _F_OFD_GETLK): _LOCK_TEST}),
    "pidfd_open": _recall(_PIDFD),
    "clone": _unless_flagged("clone", _CLONE_PIDFD, _precaution(_PIDFD)),
    "socket": _sockets(UNIX_SOCKET),
    "socketpair": _sockets(unless_packets(UNIX_SOCKET)),
    "bind": _SERVER,
    "listen": _SERVER,
    "getpeername": EMULATED,
}
_FORK: Final = _recall("start a child process")
"""Unless the child gets a deputy; see guest/forks.py."""
_CHANGED_IF_CHILDLESS: Final[dict[str, Rule]] = {
    "fork": _FORK,
    "vfork": _FORK,
    "setpgid": EMULATED,
    "setsid": EMULATED,
    "clone": _narrowed(_CHANGED["clone"], ByArgument(0, {(0,): _FORK}, EMULATED, mask=_CLONE_THREAD)),
}
_SHARED_FILE: Final = ByArgument(2, {(_PROT_READ,): ANYWHERE}, _recall("map a file shared"))
_CHANGED_FOR_COMPILERS: Final[dict[str, Rule]] = {
    "open": AT_HOME,
    "openat": AT_HOME,
    "clone3": ANYWHERE,  # its only use is posix_spawn(3)
    "pipe": ANYWHERE,  # GCC makes none between vfork and execve
    "pipe2": ANYWHERE,
    "socket": _sockets(dataclasses.replace(UNIX_SOCKET, cases=dict.fromkeys(UNIX_SOCKET.cases, ANYWHERE))),
    # Every program that sets a locale maps gconv-modules.cache for reading.
    "mmap": ByArgument(3, {(_MAP_SHARED,): _SHARED_FILE}, _CHANGED["mmap"], mask=_MAP_SHARED_ANONYMOUS),
}


def placed_entry_for(number: int) -> tuple[str, Rule]:
    """The name and rule of any system call of a placed job."""
    name, rule = entry_for(number)
    return name, _CHANGED.get(name, rule)


def childless_entry_for(number: int) -> tuple[str, Rule]:
    """Like `placed_entry_for`, for a job whose forks and threads are counted (guest/standing/fork_count.py)."""
    name, rule = placed_entry_for(number)
    return name, _CHANGED_IF_CHILDLESS.get(name, rule)


def compiler_entry_for(number: int) -> tuple[str, Rule]:
    """Like `placed_entry_for`, for a job in a compiler jail.  GCC makes no call that this intercepts."""
    name, rule = placed_entry_for(number)
    return name, _CHANGED_FOR_COMPILERS.get(name, rule)


def entries_of(*, may_fork: bool, for_compilers: bool = False) -> syscall_filter.Entries:
    """The one of those that applies to a job."""
    if for_compilers:
        return compiler_entry_for
    return placed_entry_for if may_fork else childless_entry_for


def placed_filter(
    pid: int,
    children: range,
    *,
    stats: bool,
    may_fork: bool,
    polls: bool = False,
    for_compilers: bool = False,
    is_root: bool = False,
) -> bytes:
    """The seccomp filter of the job `pid`.  `stats`: intercept the calls that file identity needs.  `polls`: poll(2).

    A filter cannot see whether clone3(2) creates a thread or a process.  If it is missing, its callers use clone(2).
    """
    options, entries = (
        frozenset([STATS_OPTION] * stats + [POLLS_OPTION] * polls),
        for_user(entries_of(may_fork=may_fork, for_compilers=for_compilers), is_root=is_root),
    )
    program = syscall_filter.compile_filter([pid], children, options, entries)
    return program if may_fork else syscall_filter.failing(_CLONE3, errno.ENOSYS) + program
