"""The guest's file locks. They are held at home, so they conflict with local locks in the usual way.

The host's kernel keeps no locks on these files and forwards every request.

* The file server holds a lock **acquired while away**, on a dedicated open file description (see `flocks` and
  `record_locks`). The lock ends with its owner or with the server, and so with the connection. When the guest migrates
  on, the next server inherits the descriptions (see resources/locks), and the lock stays held.
* The deputy keeps a lock **held before migrating out**, without a gap until the process is back. When CRIU restores it
  in the body, the server recognises the request by asking the home shim (`core.file_locks`) and does nothing. The
  deputy carries out later changes to such a lock. The same goes for any flock on a file that the deputy has open too,
  since other processes at home may share that description.
* The deputy also takes a **new record lock** if the home shim has given it a descriptor for that.
* A **blocking request** never delays other requests. It is retried until it succeeds or the kernel interrupts it.
* Before the guest learns that it has a lock, its kernel drops the file's cache (`LockResult.node_id`), as with NFS.

A lock owner is the kernel's id for a process or an open file. The home shim can see which descriptors of the server
hold locks (mfs/protocol/lock_shared_page.py).
"""

import errno
import os
import socket
import time
from typing import Final, NamedTuple

import msgspec

from migrated.core.file_locks import (
    FLOCK,
    FLOCK_QUERY,
    NONE,
    POSIX,
    READ,
    TO_THE_END,
    WRITE,
    FileLock,
    LockOperation,
    LockReply,
    LockRequest,
    holder_number,
    is_database_lock,
    pack,
    unpack_lock_reply,
)
from migrated.linux.poll import readable
from migrated.mfs.protocol.fuse_constants import LK_FLOCK
from migrated.mfs.protocol.fuse_structs import LOCK_OUT, LockIn
from migrated.mfs.protocol.lock_shared_page import SharedLockPage
from migrated.mfs.protocol.no_opens import NEEDS_HOME
from migrated.mfs.server.flocks import Flocks
from migrated.mfs.server.home_mounts import HomeMounts
from migrated.mfs.server.open_file import ServedFile
from migrated.mfs.server.record_locks import OwnerAndFile, RecordLocks
from omprotocol.timeouts import scaled

_BUSY: Final = (errno.EAGAIN, errno.EACCES)
_FIRST_PAUSE_S, _LONGEST_PAUSE_S = 0.001, 0.05
_DEPUTY_TIMEOUT_S: Final = scaled(10.0)
_ANSWER_BYTES: Final = 4096
_RECEIVE: Final = socket.MSG_DONTWAIT | socket.MSG_CMSG_CLOEXEC


class LockResult(NamedTuple):
    """A reply that is ready to send. `node_id` is the file on which a lock was acquired, otherwise 0."""

    unique: int
    error: int
    body: bytes = b""
    node_id: int = 0


class _DeputyLock(NamedTuple):
    """The locks that the deputy holds for one owner on one file, and the body's open file to which they belong."""

    original: FileLock
    file: ServedFile


class _Request:
    """A lock request that has not been answered yet."""

    __slots__ = ("asked", "due_s", "file", "interrupted", "lock", "pause_s", "tests", "unique", "waits")

    def __init__(
        self, unique: int, file: ServedFile, lock: LockIn, *, waits: bool = False, tests: bool = False
    ) -> None:
        self.unique = unique
        self.file = file
        self.lock = lock
        self.waits = waits
        self.tests = tests
        self.asked: LockOperation | None = None
        self.interrupted = False
        self.due_s = 0.0
        self.pause_s = _FIRST_PAUSE_S

    @property
    def place(self) -> OwnerAndFile:
        return self.lock.owner, self.file.node.key


class Locks:
    """The file locks of one connection's guest.

    `desk` is a socket to the home shim and `board` the page shared with that shim. Both are needed for a process that
    may already hold locks when it arrives. `home` is a descriptor of home's root, or -1 (see home_mounts).
    """

    def __init__(self, desk: socket.socket | None = None, board: SharedLockPage | None = None, home: int = -1) -> None:
        self.desk = desk
        self.can_recall = False
        """See `ServerSession.can_recall`."""
        self._shared_page = board
        self._records = RecordLocks()
        self.home_mounts = HomeMounts(home)
        self._flocks = Flocks(self.home_mounts)
        self._deputy_locks: dict[OwnerAndFile, _DeputyLock] = {}
        self._pending: dict[int, _Request] = {}
        self._own_number = 0
        self._results: list[LockResult] = []
        self._pinned_mtimes_ns: dict[tuple[int, int], int] = {}  # of files that the guest has write-locked

    def shown_mtime_ns(self, st: os.stat_result) -> int:
        """The mtime to report to the guest for a file.

        A new mtime makes the host's kernel drop the file's cache, even after the guest's own write. So the mtime is
        pinned while the guest holds a write lock, when no other process should be writing.
        """
        return self._pinned_mtimes_ns.get((st.st_dev, st.st_ino), st.st_mtime_ns)

    def close(self) -> None:
        """Release all locks."""
        self._records.close()
        self._flocks.close()
        self._publish_holders()

    def change(self, unique: int, file: ServedFile, lock: LockIn, *, waits: bool) -> None:
        """Acquire, convert or release a lock. `take` returns the reply."""
        self._begin(_Request(unique, file, lock, waits=waits))

    def test(self, unique: int, file: ServedFile, lock: LockIn) -> None:
        """Test whether a lock could be acquired. `take` returns the reply."""
        if lock.start == lock.end == FLOCK_QUERY:
            held, holder = self._holder_of(file)
            self._results.append(LockResult(unique, 0, LOCK_OUT.pack(holder, holder, held, 0), 0))
        else:
            self._begin(_Request(unique, file, lock, tests=True))

    def _holder_of(self, file: ServedFile) -> tuple[int, int]:
        if (fd := self._flocks.descriptor_of(file)) is not None:
            return WRITE, holder_number(0, fd)
        for original, locked in self._deputy_locks.values():
            if locked is file and original.kind != POSIX:
                return READ, holder_number(original.pid, original.fd)
        return READ if file.is_inherited else NONE, 0

    def interrupt(self, unique: int) -> None:
        """Cancel a blocking request that the host's kernel has interrupted."""
        request = self._pending.get(unique)
        if request is None or not request.waits:
            return
        if request.asked is not None:
            request.interrupted = True
        else:
            self._finish(request, errno.EINTR)

    def closes(self, unique: int, file: ServedFile, owner: int) -> bool:
        """Release an owner's record locks because it closes the file.

        Returns True if the reply will come from `take`.
        """
        place = (owner, file.node.key)
        self._pinned_mtimes_ns.pop(file.node.key, None)
        self._records.drop(place)
        self._publish_holders()
        return self._release_deputy_lock(unique, file, place)

    def is_held_by_deputy(self, key: tuple[int, int]) -> bool:
        """Whether a deputy holds a lock on the file with this device and inode."""
        return any(file == key for _, file in self._deputy_locks)

    def descriptors_of(self, file: ServedFile) -> list[int]:
        """The descriptors that hold locks for this open file."""
        locked = self._flocks.descriptor_of(file)
        return self._records.descriptors_of(file) + ([] if locked is None else [locked])

    def opened(self, file: ServedFile) -> None:
        """Register a newly opened file. If it is opened during the restore, the deputy may have it open too."""
        file.is_restored = self.is_arriving

    def released(self, file: ServedFile) -> None:
        """Release the locks of an open file after the guest's last close. Call this before closing `file.fd`."""
        self._pinned_mtimes_ns.pop(file.node.key, None)
        self._flocks.released(file)
        self._records.released(file)
        for place in [place for place, kept in self._deputy_locks.items() if kept.file is file]:
            self._own_number -= 1
            self._release_deputy_lock(self._own_number, file, place, LockOperation.CLOSED)
            self._await_answer(self._own_number)
        self._publish_holders()

    def wait_s(self) -> float | None:
        """Seconds until the next retry; None if there is nothing to retry."""
        due = [request.due_s for request in self._pending.values() if request.asked is None]
        return max(0.0, min(due) - time.monotonic()) if due else None

    @property
    def waiting(self) -> bool:
        """Whether the guest waits for an answer."""
        return bool(self._pending)

    def take(self) -> list[LockResult]:
        """Retry the requests that are due, and return the replies that are ready."""
        self._receive_answers()
        if self._pending:
            now = time.monotonic()
            for request in [
                request for request in self._pending.values() if request.asked is None and request.due_s <= now
            ]:
                self._try(request)
        results, self._results = self._results, []
        return results

    def _release_deputy_lock(
        self, unique: int, file: ServedFile, place: OwnerAndFile, asked: LockOperation = LockOperation.CHANGE
    ) -> bool:
        """Have the deputy release this owner's locks. Returns False if it holds none."""
        kept = self._deputy_locks.pop(place, None)
        if kept is None:
            return False
        request = _Request(unique, file, LockIn(0, place[0], 0, TO_THE_END, NONE, 0, 0))
        self._pending[unique] = request
        self._ask(request, asked, kept.original)
        return True

    def _await_answer(self, unique: int) -> None:
        """Block until the home shim has answered, since the guest's next request may tell others of the close."""
        deadline = time.monotonic() + _DEPUTY_TIMEOUT_S
        while self.desk is not None and unique in self._pending and (left_s := deadline - time.monotonic()) > 0:
            readable([self.desk], left_s)
            self._receive_answers()

    def _begin(self, request: _Request) -> None:
        self._pending[request.unique] = request
        self._try(request)

    def _try(self, request: _Request) -> None:
        kept, is_flock = self._deputy_locks.get(request.place), bool(request.lock.lock_flags & LK_FLOCK)
        if kept is not None:
            self._ask(request, LockOperation.TEST if request.tests else LockOperation.CHANGE, kept.original)
        elif request.file.is_restored and request.lock.type != NONE and self.is_arriving:
            self._ask(request, LockOperation.HELD, None)
        elif request.file.is_restored and request.lock.type != NONE and is_flock and request.file.node.handles == 1:
            self._ask(request, LockOperation.SHARED, None)
        elif not is_flock and self._may_be_for_deputy(request):
            self._ask(request, LockOperation.PROVIDED, None)
        else:
            self._apply_locally(request, is_flock=is_flock)

    def _may_be_for_deputy(self, request: _Request) -> bool:
        lock = request.lock
        is_first = not request.tests and lock.type != NONE and request.place not in self._records
        return self.desk is not None and is_first and not is_database_lock(lock.start, lock.end)

    def _apply_locally(self, request: _Request, *, is_flock: bool) -> None:
        body = b""
        try:
            if request.tests:
                body = self._records.test(request.place, request.file, request.lock)
            elif is_flock:
                self._flocks.change(request.file, request.lock)
            else:
                self._records.change(request.place, request.file, request.lock)
        except OSError as error:
            self._failed(request, error.errno or errno.EIO)
        else:
            self._finish(request, 0, body)

    @property
    def is_arriving(self) -> bool:
        """Whether the guest is still being restored."""
        return self._shared_page is not None and self._shared_page.arriving

    def _failed(self, request: _Request, error: int) -> None:
        lock, is_polling = request.lock, error in _BUSY and not (request.waits or request.tests or self.is_arriving)
        if is_polling and self.can_recall and lock.type == READ and is_database_lock(lock.start, lock.end):
            self._finish(request, NEEDS_HOME)  # it needs several round trips without a writer, and may never get them
        elif error not in _BUSY or not request.waits:
            self._finish(request, error)
        elif request.interrupted:
            self._finish(request, errno.EINTR)
        else:
            request.due_s = time.monotonic() + request.pause_s
            request.pause_s = min(2 * request.pause_s, _LONGEST_PAUSE_S)

    def _finish(self, request: _Request, error: int, body: bytes = b"") -> None:
        del self._pending[request.unique]
        if not error and not request.tests:
            self._changed(request.file, request.lock.type)
        if request.unique > 0:  # the server's own requests have negative ids and get no reply
            is_new = not error and not request.tests and request.lock.type != NONE
            self._results.append(LockResult(request.unique, error, body, request.file.node.id if is_new else 0))
        self._publish_holders()

    def _changed(self, file: ServedFile, kind: int) -> None:
        if kind != WRITE:  # the write lock may remain on another range; unpinning is safe
            self._pinned_mtimes_ns.pop(file.node.key, None)
        elif file.node.key not in self._pinned_mtimes_ns:
            self._pinned_mtimes_ns[file.node.key] = os.fstat(file.fd).st_mtime_ns

    def _adopt(self, request: _Request, fd: int) -> None:
        """Take over a lock that the guest acquired before its last move, and that `fd` holds."""
        if request.lock.lock_flags & LK_FLOCK:
            self._flocks.adopt(request.file, request.lock, fd)
        else:
            self._records.adopt(request.place, request.file, request.lock, fd)
        self._finish(request, 0)

    def _publish_holders(self) -> None:
        if self._shared_page is not None:
            self._shared_page.tell(self._records.holders() | self._flocks.holders())

    def _ask(self, request: _Request, asked: LockOperation, original: FileLock | None) -> None:
        lock, (device, inode) = request.lock, request.file.node.key
        if original is None:
            kind = FLOCK if lock.lock_flags & LK_FLOCK else POSIX
            wanted = FileLock(lock.pid, -1, kind, lock.type, lock.start, lock.end)
        else:
            wanted = msgspec.structs.replace(original, type=lock.type, start=lock.start, end=lock.end)
        question = LockRequest(request.unique, asked, device, inode, wanted, request.waits)
        request.asked = asked
        assert self.desk is not None
        try:
            self.desk.send(pack(question))
        except OSError:
            self._finish(request, errno.ENOLCK)  # the home shim has exited, and the guest will follow

    def _receive_answers(self) -> None:
        while self.desk is not None and any(request.asked is not None for request in self._pending.values()):
            descriptors: list[int] = []
            try:
                data, descriptors, _, _ = socket.recv_fds(self.desk, _ANSWER_BYTES, 1, _RECEIVE)
            except BlockingIOError:
                return
            except OSError:
                data = b""
            if not data:
                for request in [request for request in self._pending.values() if request.asked is not None]:
                    self._finish(request, errno.ENOLCK)
                return
            answer = unpack_lock_reply(data)
            if answer.number in self._pending:
                self._answered(self._pending[answer.number], answer, descriptors)
            elif descriptors:
                os.close(descriptors[0])

    def _answered(self, request: _Request, answer: LockReply, descriptors: list[int]) -> None:
        asked, request.asked = request.asked, None
        if descriptors:
            self._adopt(request, descriptors[0])
        elif answer.error:
            self._failed(request, answer.error)
        elif asked is LockOperation.PROVIDED and answer.lock is None:
            self._apply_locally(request, is_flock=False)
        elif asked in (LockOperation.SHARED, LockOperation.PROVIDED):
            if answer.lock is None:
                request.file.is_restored = False  # it was opened while away, before the last move
            else:
                self._deputy_locks[request.place] = _DeputyLock(answer.lock, request.file)
            self._try(request)
        elif asked is LockOperation.TEST and answer.lock is not None:
            found = answer.lock
            self._finish(request, 0, LOCK_OUT.pack(found.start, found.end, found.type, max(found.pid, 0)))
        else:
            if asked is LockOperation.HELD and answer.lock is not None:
                self._deputy_locks[request.place] = _DeputyLock(answer.lock, request.file)
            elif not answer.left:
                self._deputy_locks.pop(request.place, None)
            self._finish(request, 0)
