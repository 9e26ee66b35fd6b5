"""Finds out whether a change of a mode or an ACL could prevent a restore in place.

A deputy enters its directory, opens directories and becomes its program with the user's own rights.  Only the owner
can change a file's permissions, so only the owner's count.  Regular files need none (resources/files/held_files.py).
"""

import contextlib
import errno
import os
import stat
from collections.abc import Callable
from typing import Final

from migrated.jail.path_walk import AT_FDCWD, Unresolved, open_descriptor, open_path
from migrated.linux.cached_stat import FileStatus, stat_cached
from migrated.linux.procfs import read_memory, read_path_argument
from migrated.linux.seccomp_notify import InterceptedCall
from migrated.linux.syscalls import open_on_mount
from migrated.probe.other_holders import identity

_ACL: Final = b"system.posix_acl_access\0"
_OWNER_AT: Final = 6
"""The offset of the owner's permissions in an ACL."""
_FROM_DIRECTORY: Final = ("fchmodat", "fchmodat2", "setxattrat")
"""These take a directory before the path."""


def bars_return(call: InterceptedCall, name: str, tree_pids: Callable[[], list[int]]) -> bool:
    """Whether the call closes a directory to its owner, or makes a program of the tree unexecutable.  May block.

    `name`: that of a variant of chmod(2) or setxattr(2).  Raises OSError, OverflowError, ProcessGone.
    """
    words = call.words[1:] if name in _FROM_DIRECTORY else call.words
    if (mode := _new_mode(call.tid, name, words)) is None:
        return False
    try:
        file = _target(call, name, words[0])
    except Unresolved:
        return True
    if stat.S_ISDIR(file.st_mode):
        return bool(file.st_mode & ~mode & (stat.S_IRUSR | stat.S_IXUSR))
    key = file.st_dev, file.st_ino
    return bool(file.st_mode & ~mode & stat.S_IXUSR) and any(identity(f"/proc/{pid}/exe") == key for pid in tree_pids())


def _new_mode(tid: int, name: str, words: tuple[int, ...]) -> int | None:
    """Of which only the owner's bits are right.  None for an attribute that is no ACL."""
    if "chmod" in name:
        return words[1]
    if name == "setxattrat":  # its value is behind a struct xattr_args
        words = words[0], words[2], int.from_bytes(read_memory(tid, words[3], 8), "little")
    if read_memory(tid, words[1], len(_ACL)) != _ACL:
        return None
    return int.from_bytes(read_memory(tid, words[2] + _OWNER_AT, 2), "little") << 6


def _target(call: InterceptedCall, name: str, address: int) -> FileStatus:
    """The file that the call changes.  A symbolic link is followed, though some variants fail on one."""
    if name in ("fchmod", "fsetxattr"):
        return stat_cached(f"/proc/{call.tid}/fd/{call.integer(0)}")
    path = read_path_argument(call.tid, address) if address else b""
    with contextlib.ExitStack() as opened:
        if path.startswith(b"/"):
            fd = os.open(f"/proc/{call.tid}/root", os.O_PATH | os.O_CLOEXEC)
        else:
            fd = open_descriptor(call.tid, call.integer(0) if name in _FROM_DIRECTORY else AT_FDCWD)
        opened.callback(os.close, fd)
        if path:
            opened.callback(os.close, fd := _look_up(call.tid, fd, path))
        return stat_cached(f"/proc/self/fd/{fd}")


def _look_up(tid: int, start: int, path: bytes) -> int:
    try:
        return open_on_mount(start, path, os.O_PATH | os.O_CLOEXEC)  # one system call settles most paths
    except OSError as error:
        if error.errno not in (errno.EXDEV, errno.EAGAIN):
            raise
    return open_path(tid, start, path, identity(f"/proc/{tid}/root/proc")[0], follows=True)
