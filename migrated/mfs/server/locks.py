"""The guest's locks on files, held at home, where they exclude and wait as locks of a process of home do.

The guest's kernel keeps no lock of these files itself: it sends every request here.

* A lock **taken away** is held by this process, by descriptions made for it: see `flocks` and `record_locks`.  It ends
  with its owner, with this process, and so with the connection to the guest's node.  When the guest moves on, the next
  file server gets these very descriptions (`migrated.resources.locks.taken_remotely`), and the restored copy finds its
  lock held.
* A lock **held at the departure** stays with the original, which has it without a gap from before the move until after
  the homecoming.  CRIU restores it in the copy through the same requests; they are recognised by asking the home shim
  (`core.file_locks`), and nothing is done.  What the running copy does to such a lock later, the original does at home.
  So it is with every flock of an open file that the original has as well: others at home may share that open file.
* **Waiting** never holds up another request: what cannot be had is tried again, until the guest's kernel interrupts it.
* With a lock the guest gets the right to believe the file: before it hears of it, its kernel drops what it remembers of
  the file (`Gained.node_id`), as NFS does it.

Lock owners are the kernel's numbers for a process or an open file.  Which descriptors hold locks taken away is readable
for the home shim (`lock_board`).
"""

from __future__ import annotations

import errno
import os
import socket
import time
from typing import Final, NamedTuple

import msgspec

from migrated.core.file_locks import (
    FLOCK,
    NONE,
    POSIX,
    TO_THE_END,
    WRITE,
    Answer,
    Asked,
    FileLock,
    Question,
    pack,
    unpack_answer,
)
from migrated.mfs.protocol.fuse_constants import LK_FLOCK
from migrated.mfs.protocol.fuse_structs import LOCK_OUT, LockIn
from migrated.mfs.protocol.lock_shared_page import LockBoard
from migrated.mfs.server.flocks import Flocks
from migrated.mfs.server.open_file import OpenFile
from migrated.mfs.server.record_locks import Place, RecordLocks

_BUSY: Final = (errno.EAGAIN, errno.EACCES)
_FIRST_PAUSE_S, _LONGEST_PAUSE_S = 0.001, 0.05
_ANSWER_BYTES: Final = 4096
_RECEIVE: Final = socket.MSG_DONTWAIT | socket.MSG_CMSG_CLOEXEC


class Gained(NamedTuple):
    """An answer that is due: `node_id` is that of a file on which a lock was gained, else 0."""

    unique: int
    error: int
    body: bytes = b""
    node_id: int = 0


class _Kept(NamedTuple):
    """Locks of one owner on one file that the original holds, and the open file by which the copy knows them."""

    original: FileLock
    file: OpenFile


class _Wish:
    """A request that was not answered yet."""

    __slots__ = ("asked", "due_s", "file", "interrupted", "lock", "pause_s", "tests", "unique", "waits")

    def __init__(self, unique: int, file: OpenFile, lock: LockIn, *, waits: bool = False, tests: bool = False) -> None:
        self.unique = unique
        self.file = file
        self.lock = lock
        self.waits = waits
        self.tests = tests
        self.asked: Asked | None = None
        self.interrupted = False
        self.due_s = 0.0
        self.pause_s = _FIRST_PAUSE_S

    @property
    def place(self) -> Place:
        return self.lock.owner, self.file.node.key


class Locks:
    """For one connection.  `desk` and `board`: shared with the home shim of a process that may hold locks already;
    `home`: see `flocks`.
    """

    def __init__(self, desk: socket.socket | None = None, board: LockBoard | None = None, home: int = -1) -> None:
        self.desk = desk
        self._board = board
        self._records = RecordLocks()
        self._flocks = Flocks(home)
        self._originals: dict[Place, _Kept] = {}
        self._wishes: dict[int, _Wish] = {}
        self._own_number = 0
        self._gained: list[Gained] = []
        self._same_mtimes_ns: dict[tuple[int, int], int] = {}  # since the guest has a write lock on the whole or a part

    def shown_mtime_ns(self, st: os.stat_result) -> int:
        """The time of change that the guest is to see of a file.

        When it is a new one, the guest's kernel drops all it remembers of the file, even if the guest wrote itself.  So
        it stays the same while nobody else should write, which a write lock tells.
        """
        return self._same_mtimes_ns.get((st.st_dev, st.st_ino), st.st_mtime_ns)

    def close(self) -> None:
        """Give every lock back."""
        self._records.close()
        self._flocks.close()
        self._count()

    def change(self, unique: int, file: OpenFile, lock: LockIn, *, waits: bool) -> None:
        """Take, convert or give back a lock; the answer is among those of take()."""
        self._begin(_Wish(unique, file, lock, waits=waits))

    def test(self, unique: int, file: OpenFile, lock: LockIn) -> None:
        """See whether the lock could be had; the answer is among those of take()."""
        self._begin(_Wish(unique, file, lock, tests=True))

    def interrupt(self, unique: int) -> None:
        """The guest's kernel does not want to wait for this request any longer."""
        wish = self._wishes.get(unique)
        if wish is None or not wish.waits:
            return
        if wish.asked is not None:
            wish.interrupted = True
        else:
            self._finish(wish, errno.EINTR)

    def closes(self, unique: int, file: OpenFile, owner: int) -> bool:
        """A process closes a descriptor of the file: its record locks there end.  True when the answer is among those
        of take().
        """
        place = (owner, file.node.key)
        self._same_mtimes_ns.pop(file.node.key, None)
        self._records.drop(place)
        self._count()
        return self._end_original(unique, file, place)

    def opened(self, file: OpenFile) -> None:
        """The guest has opened a file: perhaps one that the original has open, too."""
        file.is_restored = self.is_arriving

    def released(self, file: OpenFile) -> None:
        """The guest has closed the last descriptor of the open file, which is still open here."""
        self._same_mtimes_ns.pop(file.node.key, None)
        self._flocks.released(file)
        self._records.released(file)
        for place in [place for place, kept in self._originals.items() if kept.file is file]:
            self._own_number -= 1
            self._end_original(self._own_number, file, place, Asked.CLOSED)
        self._count()

    def wait_s(self) -> float | None:
        """How long there is nothing to do but to listen to `desk`; None: for ever."""
        due = [wish.due_s for wish in self._wishes.values() if wish.asked is None]
        return max(0.0, min(due) - time.monotonic()) if due else None

    @property
    def waiting(self) -> bool:
        """Whether the guest waits for an answer."""
        return bool(self._wishes)

    def take(self) -> list[Gained]:
        """Try again what is due, and hand out the answers that are."""
        self._hear()
        if self._wishes:
            now = time.monotonic()
            for wish in [wish for wish in self._wishes.values() if wish.asked is None and wish.due_s <= now]:
                self._try(wish)
        gained, self._gained = self._gained, []
        return gained

    def _end_original(self, unique: int, file: OpenFile, place: Place, asked: Asked = Asked.CHANGE) -> bool:
        """Have the original give back what it holds for this owner; False when that is nothing."""
        kept = self._originals.pop(place, None)
        if kept is None:
            return False
        wish = _Wish(unique, file, LockIn(0, place[0], 0, TO_THE_END, NONE, 0, 0))
        self._wishes[unique] = wish
        self._ask(wish, asked, kept.original)
        return True

    def _begin(self, wish: _Wish) -> None:
        self._wishes[wish.unique] = wish
        self._try(wish)

    def _try(self, wish: _Wish) -> None:
        kept, is_flock = self._originals.get(wish.place), bool(wish.lock.lock_flags & LK_FLOCK)
        if kept is not None:
            self._ask(wish, Asked.TEST if wish.tests else Asked.CHANGE, kept.original)
        elif wish.file.is_restored and wish.lock.type != NONE and self.is_arriving:
            self._ask(wish, Asked.HELD, None)
        elif wish.file.is_restored and wish.lock.type != NONE and is_flock and wish.file.node.handles == 1:
            self._ask(wish, Asked.SHARED, None)
        else:
            self._do(wish, is_flock=is_flock)

    def _do(self, wish: _Wish, *, is_flock: bool) -> None:
        body = b""
        try:
            if wish.tests:
                body = self._records.test(wish.place, wish.file, wish.lock)
            elif is_flock:
                self._flocks.change(wish.file, wish.lock)
            else:
                self._records.change(wish.place, wish.file, wish.lock)
        except OSError as error:
            self._failed(wish, error.errno or errno.EIO)
        else:
            self._finish(wish, 0, body)

    @property
    def is_arriving(self) -> bool:
        """Whether the guest is still being restored."""
        return self._board is not None and self._board.arriving

    def _failed(self, wish: _Wish, error: int) -> None:
        if error not in _BUSY or not wish.waits:
            self._finish(wish, error)
        elif wish.interrupted:
            self._finish(wish, errno.EINTR)
        else:
            wish.due_s = time.monotonic() + wish.pause_s
            wish.pause_s = min(2 * wish.pause_s, _LONGEST_PAUSE_S)

    def _finish(self, wish: _Wish, error: int, body: bytes = b"") -> None:
        del self._wishes[wish.unique]
        if not error and not wish.tests:
            self._changed(wish.file, wish.lock.type)
        if wish.unique > 0:  # else nobody waits
            is_new = not error and not wish.tests and wish.lock.type != NONE
            self._gained.append(Gained(wish.unique, error, body, wish.file.node.id if is_new else 0))
        self._count()

    def _changed(self, file: OpenFile, kind: int) -> None:
        if kind != WRITE:  # perhaps of a part only: then this is careful
            self._same_mtimes_ns.pop(file.node.key, None)
        elif file.node.key not in self._same_mtimes_ns:
            self._same_mtimes_ns[file.node.key] = os.fstat(file.fd).st_mtime_ns

    def _adopt(self, wish: _Wish, fd: int) -> None:
        """The guest has had this lock since before its last move: `fd` holds it."""
        if wish.lock.lock_flags & LK_FLOCK:
            self._flocks.adopt(wish.file, wish.lock, fd)
        else:
            self._records.adopt(wish.place, wish.file, wish.lock, fd)
        self._finish(wish, 0)

    def _count(self) -> None:
        if self._board is not None:
            self._board.tell(self._records.holders() | self._flocks.holders())

    def _ask(self, wish: _Wish, asked: Asked, original: FileLock | None) -> None:
        lock, (device, inode) = wish.lock, wish.file.node.key
        if original is None:
            kind = FLOCK if lock.lock_flags & LK_FLOCK else POSIX
            wanted = FileLock(lock.pid, -1, kind, lock.type, lock.start, lock.end)
        else:
            wanted = msgspec.structs.replace(original, type=lock.type, start=lock.start, end=lock.end)
        question = Question(wish.unique, asked, device, inode, wanted)
        wish.asked = asked
        assert self.desk is not None
        try:
            self.desk.send(pack(question))
        except OSError:
            self._finish(wish, errno.ENOLCK)  # the home shim is gone, and so will be the guest

    def _hear(self) -> None:
        while self.desk is not None and any(wish.asked is not None for wish in self._wishes.values()):
            descriptors: list[int] = []
            try:
                data, descriptors, _, _ = socket.recv_fds(self.desk, _ANSWER_BYTES, 1, _RECEIVE)
            except BlockingIOError:
                return
            except OSError:
                data = b""
            if not data:
                for wish in [wish for wish in self._wishes.values() if wish.asked is not None]:
                    self._finish(wish, errno.ENOLCK)
                return
            answer = unpack_answer(data)
            if answer.number in self._wishes:
                self._answered(self._wishes[answer.number], answer, descriptors)
            elif descriptors:
                os.close(descriptors[0])

    def _answered(self, wish: _Wish, answer: Answer, descriptors: list[int]) -> None:
        asked, wish.asked = wish.asked, None
        if descriptors:
            self._adopt(wish, descriptors[0])
        elif answer.error:
            self._failed(wish, answer.error)
        elif asked is Asked.SHARED:
            if answer.lock is None:
                wish.file.is_restored = False  # it has been opened away, before the last move
            else:
                self._originals[wish.place] = _Kept(answer.lock, wish.file)
            self._try(wish)
        elif asked is Asked.TEST and answer.lock is not None:
            found = answer.lock
            self._finish(wish, 0, LOCK_OUT.pack(found.start, found.end, found.type, max(found.pid, 0)))
        else:
            if asked is Asked.HELD and answer.lock is not None:
                self._originals[wish.place] = _Kept(answer.lock, wish.file)
            elif not answer.left:
                self._originals.pop(wish.place, None)
            self._finish(wish, 0)
