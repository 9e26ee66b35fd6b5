"""Tells the inotify objects of a guest what others at home do to the files and directories they watch.

Fetches that from home (see `chronicle`) and does it once more (see `retelling`), so that the kernel tells of it as of
any change.  It keeps no watched file open, which would keep the kernel from telling of its end.
Blocks while home does not answer: for a process of its own, which must have the guest's root as working directory.
"""

from __future__ import annotations

import contextlib
import errno
import os
import stat
import struct
import time
from collections.abc import Iterable, Iterator
from typing import Final

import msgspec

from migrated.linux import fs_syscalls
from migrated.linux.cached_stat import stat_cached
from migrated.mfs.server.inotify_backlog import Event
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
"""Until a new watch of the guest is among the marks."""
_ALL_BYTES: Final = 1 << 32
_TRIES: Final = 20
_KEEP, _ANY_TIME = (0, fs_syscalls.UTIME_OMIT), (0, 0)
_NODE: Final = struct.Struct("=II")
"""The beginning of a FUSE handle: the upper and the lower half of the node's number."""
_ELSEWHERE: Final = ".openmosix-elsewhere"

_Place = tuple[int, bytes]
"""Descriptor of a directory, and a name in it."""


class Teller:
    """For one guest.  The process becomes the user of these requests; it needs root's rights.

    All methods raise OSError when home is gone.
    """

    def __init__(self) -> None:
        fs_syscalls.prctl(fs_syscalls.PR_SET_SECUREBITS, fs_syscalls.SECBIT_NO_SETUID_FIXUP)
        _wish(FORCE_PHANTOM | OF_DIRECTORY)
        self._device = os.stat(".").st_dev
        self._elsewhere = os.open(_ELSEWHERE, os.O_PATH | os.O_CLOEXEC)
        """A phantom: it stands for all directories that nobody watches."""
        self._handles: dict[int, tuple[int, bytes]] = {}
        self._expected_until_s: dict[int, float] = {}

    def follow(self, marks: Iterable[Mark]) -> None:
        """These are all that the guest watches now, but for what is expected."""
        device = os.major(self._device) << 20 | os.minor(self._device)
        wanted = {_node_of(mark.handle): mark for mark in marks if mark.device == device}
        for node in wanted.keys() - self._handles.keys():
            self._watch(wanted[node].handle_type, wanted[node].handle, is_late=True)
        now_s = time.monotonic()
        self._expected_until_s = {node: end_s for node, end_s in self._expected_until_s.items() if now_s < end_s}
        for node in self._handles.keys() - wanted.keys() - self._expected_until_s.keys():
            del self._handles[node]
            with contextlib.suppress(OSError):  # home's kernel has ended the watch with the file
                self._ask("forget", node)

    def expect(self, fd: int) -> None:
        """The guest is about to watch this: what happens to it counts from now on, and nothing from before."""
        if stat_cached(f"/proc/self/fd/{fd}").st_dev == self._device:
            kind, handle = fs_syscalls.handle_of(fd)
            self._expected_until_s[_node_of(handle)] = time.monotonic() + _EXPECTED_S
            if _node_of(handle) in self._handles:
                self.tell()
            self._watch(kind, handle, is_late=False)

    def tell(self, unread_bytes: int = _ALL_BYTES) -> bool:
        """Tell the next of what has happened; whether there was any.  `unread_bytes`: of the guest's events, now."""
        if not self._handles:
            return False
        events = msgspec.msgpack.decode(self._ask("fetch", 0, unread_bytes), type=list[Event])
        arrivals = {event[2]: event for event in events if event[1] & MOVED_TO}
        departures = {event[2] for event in events if event[1] & MOVED_FROM}
        for event in events:
            if not (event[1] & MOVED_TO and event[2] in departures):
                self._try_to_retell(event, arrivals.get(event[2]))
        return bool(events)

    def _watch(self, kind: int, handle: bytes, *, is_late: bool) -> None:
        self._handles[_node_of(handle)] = kind, handle
        with contextlib.suppress(OSError):  # it is gone, or home does not let us: nothing can be told
            self._ask("watch", _node_of(handle), is_late)

    def _ask(self, what: str, node: int, how: int = 0) -> bytes:
        _wish(0)
        return fs_syscalls.getxattr_once(
            f"/proc/self/fd/{self._elsewhere}", f"{CONTROL_XATTR_PREFIX}{what}.{node}.{how:d}"
        )

    @contextlib.contextmanager
    def _opened(self, node: int) -> Iterator[int]:
        if node not in self._handles:
            raise OSError(errno.ESTALE, "it is not watched")
        fd = fs_syscalls.open_by_handle(*self._handles[node])
        try:
            yield fd
        finally:
            os.close(fd)

    def _try_to_retell(self, event: Event, arrival: Event | None) -> None:
        for _ in range(_TRIES):
            try:
                self._retell(event, arrival)
            except OSError as error:  # mostly: nobody watches it any more
                if error.errno == errno.EBUSY:  # it has looked the name up at this very moment
                    continue
            return

    def _retell(self, event: Event, arrival: Event | None) -> None:
        node, mask, _, name = event
        kind = OF_DIRECTORY if mask & IS_DIRECTORY else 0
        _wish(kind)
        with self._opened(node) as fd:
            if mask & (MODIFY | ATTRIB | CLOSE_WRITE):
                _change((fd, name), mask)
            elif mask & MOVED_FROM and arrival is not None:
                with self._opened(arrival[0]) as target:
                    _rename((fd, name), (target, arrival[3]), kind)
            elif mask & MOVED_FROM:
                _rename((fd, name), (self._elsewhere, name), kind)
            elif mask & MOVED_TO:
                _rename((self._elsewhere, name), (fd, name), kind)
            elif mask & CREATE:
                _make((fd, name), kind)
            elif mask & DELETE:
                with _unreal(kind, (fd, name)):
                    (os.rmdir if kind else os.unlink)(name, dir_fd=fd)


def _node_of(handle: bytes) -> int:
    upper, lower = _NODE.unpack_from(handle)
    return int(upper << 32 | lower)


def _wish(wishes: int) -> None:
    fs_syscalls.set_fs_ids(REPLAY_UID, REPLAY_UID | wishes)


def _change(place: _Place, mask: int) -> None:
    """Without a name: of the descriptor's own file."""
    fd = os.open(place[1], os.O_PATH | os.O_NOFOLLOW, dir_fd=place[0]) if place[1] else os.dup(place[0])
    try:
        path = f"/proc/self/fd/{fd}"
        status = stat_cached(path)
        if status.st_dev != stat_cached(f"/proc/self/fd/{place[0]}").st_dev:
            return  # something is mounted there, where what we do would really be done
        if mask & ATTRIB:
            fs_syscalls.utimens(path, _ANY_TIME, _ANY_TIME)
        if mask & MODIFY:
            fs_syscalls.utimens(path, _KEEP, _ANY_TIME)
        if mask & CLOSE_WRITE and stat.S_ISREG(status.st_mode):
            os.close(os.open(path, os.O_WRONLY))
    finally:
        os.close(fd)


def _make(place: _Place, kind: int) -> None:
    with _found_again(kind, place):
        _wish(ABSENT | kind)
        (os.mkdir if kind else os.mknod)(place[1], dir_fd=place[0])


def _rename(source: _Place, target: _Place, kind: int) -> None:
    with _unreal(kind, source, target):
        os.rename(source[1], target[1], src_dir_fd=source[0], dst_dir_fd=target[0])


@contextlib.contextmanager
def _unreal(kind: int, *places: _Place) -> Iterator[None]:
    """Meanwhile these names lead to phantoms: the kernel asks about one that is to be made, whatever it believes."""
    with _found_again(kind, *places):
        _wish(ABSENT | FAIL_CREATE)
        for fd, name in places:
            try:
                os.mknod(name, dir_fd=fd)
            except OSError as error:
                if error.errno != errno.ECANCELED:
                    raise
        _wish(FORCE_PHANTOM | kind)
        yield


@contextlib.contextmanager
def _found_again(kind: int, *places: _Place) -> Iterator[None]:
    """Afterwards a directory has its name again, for who stands in it."""
    try:
        yield
    finally:
        _wish(kind)
        for fd, name in places if kind else ():
            os.lstat(name, dir_fd=fd)
