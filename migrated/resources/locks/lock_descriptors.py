"""Gives a deputy the descriptor through which it takes a record lock for its body.

A lock that the deputy holds has the job's PID for F_GETLK and /proc/locks.  The descriptor gets the same number as in
the body, so moves treat the lock like one that the process took before it left.  Closing any descriptor of a file
releases a process's record locks on it, so a restore in place must be able to keep all that the deputy has.
"""

import contextlib
import fcntl
import logging
import os
from collections.abc import Iterable
from functools import partial
from typing import Final, NamedTuple

from migrated.core.file_locks import LockTarget
from migrated.core.x86 import Call
from migrated.deputy.create import Deputy
from migrated.deputy.inject_fd import inject_descriptor_at
from migrated.deputy.open_writers import OpenWriters, Writer
from migrated.deputy.remote_calls import hurried, run_in_deputy
from migrated.inplace.fd_diff import AS_OPENED
from migrated.linux.procfs import read_mount_ids
from migrated.linux.queues import unread_bytes
from migrated.linux.syscalls import copy_descriptor
from migrated.probe.fdinfo import descriptor_locks
from migrated.probe.fds import Descriptor, read_descriptors
from migrated.probe.other_holders import identity
from migrated.ptrace.fd_state import is_same_open_file
from migrated.ptrace.process_state import BodyState
from migrated.ptrace.scratch import call_with_path
from migrated.ptrace.tracee import Tracee
from migrated.resources.interface.home import Home
from migrated.wire.recall_messages import RecallWanted
from omprotocol.errors import MosixError

_log = logging.getLogger(__name__)
_CAUTIOUSLY: Final = os.O_NONBLOCK | os.O_NOCTTY
"""The path may have become that of a FIFO or a terminal."""


class _Provided(NamedTuple):
    fd: int
    is_new: bool
    """The deputy has opened the file only for the lock."""


class LockDescriptors:
    """The descriptors that the deputies of one tree have for new locks."""

    def __init__(self, home: Home) -> None:
        self._home = home
        self._provided: dict[tuple[int, tuple[int, int]], _Provided] = {}
        """By PID, and the file's device and inode."""

    def provide(self, wanted: RecallWanted) -> bool:
        """Make sure that the deputy has the descriptor through which its body is about to take a lock.

        Returns False if it cannot have it.  Blocks for a few milliseconds.
        """
        server = self._home.session and self._home.session.file_server_pid
        try:
            return bool(server and wanted.lock and self._provide(wanted.pid, wanted.lock, server))
        except (OSError, MosixError) as error:
            _log.info("home.lock_needs_recall", extra={"pid": wanted.pid, "why": str(error)})
            return False

    def _provide(self, pid: int, target: LockTarget, server: int) -> bool:
        deputy, path = self._home.deputies.get(pid), os.fsdecode(target.path)
        if deputy is None or _has_lock(server, target.inode):
            return False
        table = {entry.fd: entry for entry in read_descriptors(pid)}
        present = table.pop(target.fd, None)
        if any(entry.inode == target.inode and entry.kind in ("file", "deleted") for entry in table.values()):
            return False
        if present is not None and _matches(present, target):
            if is_usable := not self._is_shared_in_tree(pid, present):
                self._provided.setdefault((pid, (present.device, present.inode)), _Provided(target.fd, is_new=False))
            return is_usable
        # The body has closed what the deputy has at that number.  A pipe or socket may live on under another number.
        if present is not None and (present.kind not in ("file", "directory") or _has_lock(pid, present.inode)):
            return False
        if target.fd in deputy.own_fds or (file := identity(f"/proc/{pid}/root{path}"))[1] != target.inode:
            return False
        self._home.mark_effect()
        served = [one for one in OpenWriters([server]).of(target.inode, target.flags) if one.key == file]
        writer = served[0] if len(served) == 1 and served[0].mount_id in read_mount_ids(pid) else None
        with hurried(pid):
            run_in_deputy(pid, deputy, partial(_give, deputy, target, writer))
        self._provided[pid, file] = _Provided(target.fd, is_new=True)
        return self.number_of(pid, file) is not None

    def number_of(self, pid: int, file: tuple[int, int]) -> int | None:
        """The descriptor that was provided for the file with this device and inode, if the deputy still has it."""
        provided = self._provided.get((pid, file))
        return provided.fd if provided is not None and identity(f"/proc/{pid}/fd/{provided.fd}") == file else None

    def release(self, pid: int, file: tuple[int, int]) -> None:
        """The deputy has no lock on this file any more."""
        number, provided = self.number_of(pid, file), self._provided.pop((pid, file), None)
        if number is not None and provided is not None and provided.is_new:
            self._home.close_in_deputies({pid: [number]})

    def catch_up(self, states: Iterable[BodyState]) -> None:
        """Give the new descriptors the body's offsets and flags.  A return would take theirs for changes at home."""
        opened = {(state.pid, one.fd, one.inode): one for state in states for one in state.files}
        for (pid, file), (number, is_new) in self._provided.items():
            if is_new and self.number_of(pid, file) is not None and (body := opened.get((pid, number, file[1]))):
                fd = copy_descriptor(pid, number)
                try:
                    os.lseek(fd, body.offset, os.SEEK_SET)
                    fcntl.fcntl(fd, fcntl.F_SETFL, body.flags & (os.O_APPEND | os.O_NONBLOCK))
                finally:
                    os.close(fd)

    def _is_shared_in_tree(self, pid: int, entry: Descriptor) -> bool:
        """If the body has reopened such a file, a return must replace the descriptor."""
        others = ((other, one) for other in self._home.deputies.keys() - {pid} for one in read_descriptors(other))
        alike = ((other, one.fd) for other, one in others if one.inode == entry.inode)
        return any(is_same_open_file((pid, entry.fd), holder) for holder in alike)


def _matches(entry: Descriptor, target: LockTarget) -> bool:
    is_same_file = (entry.inode, os.fsencode(entry.target)) == (target.inode, target.path)
    return is_same_file and not (entry.flags ^ target.flags) & AS_OPENED


def _has_lock(pid: int, inode: int) -> bool:
    """A file server has hundreds of descriptors, whose locks take far longer to read than their inodes."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it has ended
        for fd in os.listdir(f"/proc/{pid}/fd"):
            with contextlib.suppress(FileNotFoundError):  # closed meanwhile
                if identity(f"/proc/{pid}/fd/{fd}")[1] == inode and any(descriptor_locks(pid, int(fd))):
                    return True
    return False


def _give(deputy: Deputy, target: LockTarget, writer: Writer | None, tracee: Tracee) -> None:
    """A watcher would take the close of a second description, at the unlock, for the end of the writing."""
    with contextlib.ExitStack() as copies:
        copies.callback(os.close, commands := copy_descriptor(deputy.pid, deputy.deputy_fd))
        if writer is None or unread_bytes(commands):  # an injection would drop those
            _open(deputy.stack, target, tracee)
        else:
            copies.callback(os.close, fd := writer.copy())
            inject_descriptor_at(tracee, deputy.pid, deputy, fd, {target.fd: 0})


def _open(scratch: int, target: LockTarget, deputy: Tracee) -> None:
    flags = target.flags & (AS_OPENED | os.O_APPEND) | _CAUTIOUSLY
    if (fd := call_with_path(deputy, scratch, Call.OPEN, os.fsdecode(target.path), flags, 0)) != target.fd:
        try:
            deputy.call(Call.DUP3, fd, target.fd, 0)
        finally:
            deputy.call(Call.CLOSE, fd)
