"""Replays changes made at home, so that a guest's inotify instances report them.

It fetches events from home (migrated.mfs.server.inotify_log) and repeats each operation on the MFS mount, where the
file server only pretends to carry it out (migrated.mfs.server.inotify_replay_ops).  The host's kernel then generates
the event as usual.  No watched file is kept open, since that would suppress the event for its deletion.

It blocks while home does not answer, so it needs its own process, with the guest's root as working directory.
"""

from __future__ import annotations

import contextlib
import errno
import os
import re
import stat
import struct
import time
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

import msgspec

from migrated.linux import fs_syscalls
from migrated.linux.cached_stat import stat_cached
from migrated.mfs.server.inotify_backlog import InotifyEvent
from migrated.mfs.server.inotify_log import (
    ATTRIB,
    CLOSE_WRITE,
    CREATE,
    DELETE,
    IS_DIRECTORY,
    MODIFY,
    MOVED_FROM,
    MOVED_TO,
)
from migrated.mfs.server.inotify_replay_ops import (
    ABSENT,
    CONTROL_XATTR_PREFIX,
    FAIL_CREATE,
    FORCE_PHANTOM,
    OF_DIRECTORY,
    REPLAY_UID,
)
from migrated.probe.inotify_marks import Mark

_EXPECTED_S: Final = 5.0
"""How long an announced watch may take to appear among the guest's inotify marks."""
_ALL_BYTES: Final = 1 << 32
_TRIES: Final = 20
_RACES: Final = (errno.EBUSY, errno.ESTALE)
"""The guest has just looked the name up; home has removed or replaced the file since the replay's lookup."""
_KEEP, _ANY_TIME = (0, fs_syscalls.UTIME_OMIT), (0, 0)
_NODE: Final = struct.Struct("=II")
"""The start of a FUSE file handle: the upper and lower halves of the node ID."""
_ELSEWHERE: Final = ".openmosix-elsewhere"
_CRIU_LINK: Final = re.compile(rb"link_remap\.\d+")
"""The name that CRIU gives to an open file that has lost its own, unless criu/syscall_overrides.py prevents that."""

_DirEntry = tuple[int, bytes]
"""Descriptor of a directory, and a name in it."""


class EventReplayer:
    """Replays events for one guest.

    It needs root, and changes the calling process's file system IDs to mark its requests.  All methods raise OSError if
    home is gone.
    """

    def __init__(self) -> None:
        fs_syscalls.prctl(fs_syscalls.PR_SET_SECUREBITS, fs_syscalls.SECBIT_NO_SETUID_FIXUP)
        _set_replay_flags(FORCE_PHANTOM | OF_DIRECTORY)
        self._device = os.stat(".").st_dev
        self._elsewhere = os.open(_ELSEWHERE, os.O_PATH | os.O_CLOEXEC)
        """A phantom directory, which exists only for the replay and stands for all unwatched directories."""
        self._handles: dict[int, tuple[int, bytes]] = {}
        self._expected_until_s: dict[int, float] = {}

    def follow(self, marks: Iterable[Mark]) -> None:
        """Make home's watches match the guest's `marks`, keeping those announced by `expect`."""
        device = os.major(self._device) << 20 | os.minor(self._device)
        wanted = {_node_of(mark.handle): mark for mark in marks if mark.device == device}
        for node in wanted.keys() - self._handles.keys():
            self._watch(wanted[node].handle_type, wanted[node].handle, is_late=True)
        now_s = time.monotonic()
        self._expected_until_s = {node: end_s for node, end_s in self._expected_until_s.items() if now_s < end_s}
        for node in self._handles.keys() - wanted.keys() - self._expected_until_s.keys():
            del self._handles[node]
            with contextlib.suppress(OSError):  # home's kernel has removed the watch with the file
                self._control("forget", node)

    def expect(self, fd: int) -> None:
        """The guest is about to watch `fd`: report its events from now on, and no earlier ones."""
        if stat_cached(f"/proc/self/fd/{fd}").st_dev == self._device:
            kind, handle = fs_syscalls.handle_of(fd)
            self._expected_until_s[_node_of(handle)] = time.monotonic() + _EXPECTED_S
            if _node_of(handle) in self._handles:
                self.replay()
            self._watch(kind, handle, is_late=False)

    def replay(self, unread_bytes: int = _ALL_BYTES) -> bool:
        """Replay the next batch of events, and return whether there were any.

        `unread_bytes` is the current size of the guest's event queue.
        """
        events = msgspec.msgpack.decode(self._control("fetch", 0, unread_bytes), type=list[InotifyEvent])
        try:
            self._replay_batch(events)
        except OSError:
            with contextlib.suppress(OSError):  # the link is lost, which ends the replay
                self._control("lose", 0)
        return bool(events)

    def _watch(self, kind: int, handle: bytes, *, is_late: bool) -> None:
        self._handles[_node_of(handle)] = kind, handle
        with contextlib.suppress(OSError):  # the file is gone or access is denied: home recalls the guest
            self._control("watch", _node_of(handle), is_late)

    def _control(self, what: str, node: int, how: int = 0) -> bytes:
        _set_replay_flags(0)
        return fs_syscalls.getxattr_once(
            f"/proc/self/fd/{self._elsewhere}", f"{CONTROL_XATTR_PREFIX}{what}.{node}.{how:d}"
        )

    def _replay_batch(self, events: list[InotifyEvent]) -> None:
        """Open the watched files first: if one has just been removed, home then has all events, and the guest none."""
        arrivals = {event[2]: event for event in events if event[1] & MOVED_TO}
        departures = {event[2] for event in events if event[1] & MOVED_FROM}
        with contextlib.ExitStack() as held:
            fds = {}
            for node in {event[0] for event in events}:
                if node not in self._handles:
                    raise OSError(errno.ESTALE, "it is not watched")
                fds[node] = fs_syscalls.open_by_handle(*self._handles[node])
                held.callback(os.close, fds[node])
            for event in events:
                if not (event[1] & MOVED_TO and event[2] in departures) and not _CRIU_LINK.fullmatch(event[3]):
                    self._replay_patiently(event, arrivals.get(event[2]), fds)

    def _replay_patiently(self, event: InotifyEvent, arrival: InotifyEvent | None, fds: Mapping[int, int]) -> None:
        for tries_left in reversed(range(_TRIES)):
            try:
                self._replay_event(event, arrival, fds)
            except OSError as error:
                if error.errno not in _RACES or not tries_left:
                    raise
            else:
                return

    def _replay_event(self, event: InotifyEvent, arrival: InotifyEvent | None, fds: Mapping[int, int]) -> None:
        node, mask, _, name = event
        fd, kind = fds[node], OF_DIRECTORY if mask & IS_DIRECTORY else 0
        _set_replay_flags(kind)
        if mask & (MODIFY | ATTRIB | CLOSE_WRITE):
            _change((fd, name), mask)
        elif mask & MOVED_FROM and arrival is not None:
            _rename((fd, name), (fds[arrival[0]], arrival[3]), kind)
        elif mask & MOVED_FROM:
            _rename((fd, name), (self._elsewhere, name), kind)
        elif mask & MOVED_TO:
            _rename((self._elsewhere, name), (fd, name), kind)
        elif mask & CREATE:
            _make((fd, name), kind)
        elif mask & DELETE:
            with _as_phantoms(kind, (fd, name)):
                (os.rmdir if kind else os.unlink)(name, dir_fd=fd)


def _node_of(handle: bytes) -> int:
    upper, lower = _NODE.unpack_from(handle)
    return int(upper << 32 | lower)


def _set_replay_flags(flags: int) -> None:
    fs_syscalls.set_fs_ids(REPLAY_UID, REPLAY_UID | flags)


def _change(entry: _DirEntry, mask: int) -> None:
    """Repeat a modification, attribute change or close.  An empty name means the descriptor's own file."""
    fd = os.open(entry[1], os.O_PATH | os.O_NOFOLLOW, dir_fd=entry[0]) if entry[1] else os.dup(entry[0])
    try:
        path = f"/proc/self/fd/{fd}"
        status = stat_cached(path)
        if status.st_dev != stat_cached(f"/proc/self/fd/{entry[0]}").st_dev:
            raise OSError(errno.EXDEV, "on a mount point the operation would really be carried out")
        if mask & ATTRIB:
            fs_syscalls.utimens(path, _ANY_TIME, _ANY_TIME)
        if mask & MODIFY:
            fs_syscalls.utimens(path, _KEEP, _ANY_TIME)
        if mask & CLOSE_WRITE:
            if not stat.S_ISREG(status.st_mode):
                raise OSError(errno.ENXIO, "only a regular file can be opened without an effect")
            os.close(os.open(path, os.O_WRONLY))
    finally:
        os.close(fd)


def _make(entry: _DirEntry, kind: int) -> None:
    with _looked_up_afterwards(kind, entry):
        _set_replay_flags(ABSENT | kind)
        (os.mkdir if kind else os.mknod)(entry[1], dir_fd=entry[0])


def _rename(source: _DirEntry, target: _DirEntry, kind: int) -> None:
    with _as_phantoms(kind, source, target):
        os.rename(source[1], target[1], src_dir_fd=source[0], dst_dir_fd=target[0])


@contextlib.contextmanager
def _as_phantoms(kind: int, *entries: _DirEntry) -> Iterator[None]:
    """Make these names resolve to phantoms, inodes that the file server invents, for the duration of the block.

    A failing mknod forces the lookup: the kernel always revalidates a name that is to be created.
    """
    with _looked_up_afterwards(kind, *entries):
        _set_replay_flags(ABSENT | FAIL_CREATE)
        for fd, name in entries:
            try:
                os.mknod(name, dir_fd=fd)
            except OSError as error:
                if error.errno != errno.ECANCELED:
                    raise
        _set_replay_flags(FORCE_PHANTOM | kind)
        yield


@contextlib.contextmanager
def _looked_up_afterwards(kind: int, *entries: _DirEntry) -> Iterator[None]:
    """After the block, look directories up again, so that a process whose working directory is one keeps its path."""
    try:
        yield
    finally:
        _set_replay_flags(kind)
        for fd, name in entries if kind else ():
            os.lstat(name, dir_fd=fd)
