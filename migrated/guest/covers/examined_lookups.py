"""Finds out whether a lookup needs home, in the cases that no mount in the jail can cover.

These are a name that the jail's /proc or /dev/pts lacks, a listing of one of the two, a device outside /dev (MFS is
mounted nodev), a program that may be executed but not read (the file server has the user's rights), and the name of an
open file of sysfs.  A path such as /dev/fd/9 needs home if it leads to an eventfd, which may stand for a dormant
descriptor.  On the way, the files in which /proc would describe the jail are covered.

A move also changes the start time of a process and the inode numbers of its sockets.  Programs that look after
processes by their PIDs keep those numbers to know them again, so they need home before they read one.  Only the
start time of a process that has a deputy can be shown here: see process_stat.py.  A process may list its own
descriptors, as monitors do to count them, and needs home only to read the link of a socket.

The hooks in a C library (resources/identity/) ask only after a result that leaves a doubt: see QUESTION_FLAGS.  Of a
program that makes its system calls itself, as one of Go does, each lookup is examined: see `syscall_table.LOOKUPS`.
So is each open of musl, which the hooks do not reach.
"""

import contextlib
import errno
import os
import re
import stat
from collections.abc import Container
from typing import Final, NamedTuple

from migrated.core.errors import ProcessGone
from migrated.core.fuse_root import KERNEL_DIRECTORY
from migrated.core.syscall_rules import LARGE_FILE, QUESTION_FLAGS, is_own_code
from migrated.core.syscall_table import FIRST_AT_CALL, LOOKUPS, OPEN_FLAGS, TABLE
from migrated.jail.path_walk import AT_FDCWD, Unresolved, open_descriptor, open_path, user_of
from migrated.jail.process_files import cover_process_files
from migrated.jail.served_paths import PROCESS_FILES
from migrated.linux.cached_stat import stat_cached
from migrated.linux.credentials import acting_as
from migrated.linux.procfs import read_path_argument
from migrated.linux.seccomp_notify import NEWFSTATAT, InterceptedCall
from migrated.linux.syscalls import open_on_mount
from migrated.probe.fds import COUNTER
from migrated.probe.maps import own_id, read_status

_NUMBERED: Final = re.compile(r"/(proc|dev/pts)/\d+")
_PROCESS_FILE: Final = re.compile(rf"(/proc/\d+(?:/task/\d+)?)/(?:{'|'.join(PROCESS_FILES)})")
_WITH_NUMBERS: Final = re.compile(rb"/proc/(\d+|self(?=/stat))/(stat|fd)/?")
_OF_PROCESSES: Final = re.compile(rb"/proc(/\d+(/\w+)?)?/?")
_DESCRIPTOR: Final = re.compile(rb"/proc/(\d+)/fd/(\d+)")
_ALIASES: Final = f"/{KERNEL_DIRECTORY}/"
_AT_SYMLINK_NOFOLLOW: Final = 0x100
_AT_FLAGS: Final = {"newfstatat": 3, "statx": 2, "faccessat2": 3}
"""The argument of a call that may have AT_SYMLINK_NOFOLLOW."""


class HomeNeed(NamedTuple):
    """What a call is about to do.  If home too lacks the path `missing`, it needs no recall."""

    action: str
    missing: str = ""


class StatNeed(NamedTuple):
    """A process opens /proc/PID/stat, which is to be covered first.  `own_pid`: that PID, as the jail knows it."""

    own_pid: int


class _Lookup(NamedTuple):
    """`verb`: the call's name without "at".  `flags`: as for open(2)."""

    tid: int
    verb: str
    directory: int
    path: bytes
    flags: int


def is_question(call: InterceptedCall) -> bool:
    """Whether the hooks have made this call, only to have a path examined."""
    return call.number == NEWFSTATAT and call.integer(3) == QUESTION_FLAGS


def is_examined(call: InterceptedCall) -> bool:
    """Whether this call is for `examine`."""
    if call.number in OPEN_FLAGS and call.integer(OPEN_FLAGS[call.number]) & LARGE_FILE:
        return True
    return is_question(call) or (call.number in LOOKUPS and is_own_code(call.address))


def examine(call: InterceptedCall, root: int, originals: Container[int]) -> HomeNeed | StatNeed | None:
    """What the call needs; None if it may run here.  `originals`: the guest's PIDs that home has.  May block."""
    positions = (1,) if is_question(call) else LOOKUPS[call.number]
    return next(filter(None, (_need_at(call, position, root, originals) for position in positions)), None)


def _need_at(call: InterceptedCall, position: int, root: int, originals: Container[int]) -> HomeNeed | StatNeed | None:
    """`position`: that of a path among the call's arguments."""
    try:
        lookup = _decode(call, position)
        need = _need_of_numbers(lookup, originals) or _need_of_socket(lookup) or _examine(lookup)
        if isinstance(need, HomeNeed) and _OF_PROCESSES.fullmatch(lookup.path):
            status = read_status(call.tid)
            if own_id(status, "NStgid") != root:  # its user knows the child's name, but not these numbers
                return need._replace(action=f"inspect processes with {status['Name']}")
        return need
    except OSError, OverflowError, KeyError, ProcessGone:
        return None  # the kernel reports the error


def _decode(call: InterceptedCall, position: int) -> _Lookup:
    name = TABLE[call.integer(2) if is_question(call) else call.number][0]
    verb, address, flags = name.removesuffix("at"), call.words[position], 0
    directory = call.integer(position - 1) if call.number >= FIRST_AT_CALL else AT_FDCWD
    if name == "creat":
        verb, flags = "open", os.O_WRONLY
    elif verb == "open":
        flags = call.integer(4 if is_question(call) else OPEN_FLAGS[call.number])
    elif (
        verb == "readlink"
        or (name == "lstat" and not is_question(call))
        or (name in _AT_FLAGS and not is_question(call) and call.integer(_AT_FLAGS[name]) & _AT_SYMLINK_NOFOLLOW)
    ):
        flags = os.O_NOFOLLOW
    return _Lookup(call.tid, verb, directory, read_path_argument(call.tid, address), flags)


def _examine(lookup: _Lookup) -> HomeNeed | None:
    if not lookup.path:
        return None
    root, only_path = f"/proc/{lookup.tid}/root", os.O_PATH | os.O_CLOEXEC
    served = stat_cached(root).st_dev
    with contextlib.ExitStack() as opened:
        is_absolute, no_follow = lookup.path.startswith(b"/"), lookup.flags & os.O_NOFOLLOW
        start = os.open(root, only_path) if is_absolute else open_descriptor(lookup.tid, lookup.directory)
        opened.callback(os.close, start)
        if stat_cached(_link(start)).st_dev == served:  # one system call settles most paths
            try:
                opened.callback(os.close, fd := open_on_mount(start, lookup.path, only_path | no_follow))
                return _need_of_file(lookup, fd, served)
            except OSError as error:
                if error.errno not in (errno.EXDEV, errno.EAGAIN):
                    raise
        return _walk(lookup, start, served, opened)


def _need_of_numbers(lookup: _Lookup, originals: Container[int]) -> HomeNeed | StatNeed | None:
    """For the open of a file with numbers that a move changes."""
    if lookup.verb != "open" or not (found := _WITH_NUMBERS.fullmatch(lookup.path)):
        return None
    status = read_status(lookup.tid)
    own = own_id(status, "NStgid")
    if found[2] == b"stat" and (pid := own if found[1] == b"self" else int(found[1])) in originals:
        return StatNeed(pid)
    if found.groups() == (b"%d" % own, b"fd"):
        return None
    if found[1] == b"self":
        return None  # a child that has no deputy, and does not know itself by its PID
    proc = f"/proc/{lookup.tid}/root/proc"
    try:
        if stat_cached(f"{proc}/{int(found[1])}").st_dev != stat_cached(proc).st_dev:
            return None  # an ancestor, for which home answers
    except FileNotFoundError:
        return None  # home may lack it too
    return HomeNeed(f"use {lookup.path.decode()}")


def _need_of_socket(lookup: _Lookup) -> HomeNeed | None:
    """For a readlink(2) of one of the caller's sockets by its PID.  An eventfd may stand for a dormant socket."""
    found = _DESCRIPTOR.fullmatch(lookup.path) if lookup.verb == "readlink" else None
    if found is None or int(found[1]) != own_id(read_status(lookup.tid), "NStgid"):
        return None
    is_socket = os.readlink(f"/proc/{lookup.tid}/fd/{int(found[2])}").startswith(("socket:", COUNTER))
    return HomeNeed(f"use {lookup.path.decode()}") if is_socket else None


def _walk(lookup: _Lookup, start: int, served: int, opened: contextlib.ExitStack) -> HomeNeed | None:
    """Examine a path name by name.  `served`: the device of MFS."""
    steps: list[str] = []

    def note(directory: int, name: bytes) -> None:
        is_notable = name.isdigit() or os.fsdecode(name) in PROCESS_FILES
        steps.append(f"{os.readlink(_link(directory))}/{name.decode()}" if is_notable else "")

    proc_device = stat_cached(f"/proc/{lookup.tid}/root/proc").st_dev
    follows, fd = not lookup.flags & os.O_NOFOLLOW, None
    try:
        fd = open_path(lookup.tid, start, lookup.path, proc_device, follows=follows, on_step=note)
        opened.callback(os.close, fd)
    except OSError, Unresolved:
        if steps and _NUMBERED.fullmatch(steps[-1]):
            return HomeNeed(f"use {steps[-1]}", steps[-1])
    for step in steps:
        if found := _PROCESS_FILE.fullmatch(step):
            cover_process_files(lookup.tid, found[1])
    return None if fd is None else _need_of_file(lookup, fd, served)


def _need_of_file(lookup: _Lookup, fd: int, served: int) -> HomeNeed | None:
    """`fd`: the file that the lookup has found."""
    link = _link(fd)
    status, is_opened = stat_cached(link), lookup.verb == "open" and not lookup.flags & os.O_PATH
    if status.st_dev == served:
        if is_opened and (stat.S_ISCHR(status.st_mode) or stat.S_ISBLK(status.st_mode)):
            return HomeNeed(f"use {os.readlink(link)}")
        if lookup.verb == "execve" and not status.st_mode & stat.S_IROTH and _is_execute_only(lookup.tid, link):
            return HomeNeed(f"start {os.readlink(link)}, which it may not read")
    elif not stat.S_IFMT(status.st_mode) and os.readlink(link) == COUNTER:
        return HomeNeed(f"use {os.fsdecode(lookup.path)}")
    elif is_opened and (path := os.readlink(link)) in ("/proc", "/dev/pts"):
        return HomeNeed(f"use {path}") if status.st_dev != os.stat(path).st_dev else None
    elif lookup.verb == "readlink" and stat.S_ISLNK(status.st_mode) and os.readlink("", dir_fd=fd).startswith(_ALIASES):
        return HomeNeed("read the name of an open file of /sys")
    return None


def _is_execute_only(tid: int, link: str) -> bool:
    with acting_as(user_of(read_status(tid))):
        return os.access(link, os.X_OK, effective_ids=True) and not os.access(link, os.R_OK, effective_ids=True)


def _link(fd: int) -> str:
    return f"/proc/self/fd/{fd}"
