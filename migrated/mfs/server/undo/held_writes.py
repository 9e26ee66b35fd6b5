"""Holds a job's appends to a common log until its next recovery point, so that a recovery can drop them.

What others have read cannot be taken back, nor can lines between those of others.  See docs/dev/recovery.md, "Common
logs".  A held write is answered, and entered into the undo log, like any other.  Only its data waits.

The shim's orders have a thread of their own, which needs no lock that the server holds during a request.
"""

import contextlib
import fcntl
import os
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple

from migrated.core.recovery.log_waits import LogWaits
from migrated.linux.clock import now
from migrated.linux.disks.file_systems import ROOM_BYTES, file_system_of, room_bytes
from migrated.mfs.protocol.fuse_constants import WRITE_CACHE, Opcode
from migrated.mfs.protocol.fuse_structs import OFFSET_QUESTION_IN, WRITE_IN, Header
from migrated.mfs.protocol.inode import Key
from migrated.mfs.server.open_file import ServedFile
from migrated.mfs.server.session import ServerSession
from migrated.mfs.server.undo.changed_file import ChangedFile
from migrated.mfs.server.undo.common_logs import CommonLogs
from migrated.mfs.server.undo.fence import FileFence
from migrated.mfs.server.undo.hold_control import JOB, HoldControl
from omprotocol import linux_calls

_BYTES_MAX, _WRITES_MAX, _FILES_MAX = 4 << 20, 65536, 64
"""For one job.  The last counts different files or ways to write them."""
_WAITS_FOR_DISK: Final = os.O_SYNC | os.O_DSYNC | os.O_DIRECT
_SHOWING_CONTENTS: Final = frozenset({Opcode.OPEN, Opcode.READ, Opcode.LSEEK, Opcode.FSYNC})
_LOCKING: Final = frozenset({Opcode.SETLK, Opcode.SETLKW, Opcode.SYNCFS, Opcode.FSYNCDIR})
_ASKING: Final = frozenset({Opcode.LOOKUP, Opcode.GETATTR, Opcode.READ, Opcode.READDIR, Opcode.READDIRPLUS})


class _Write(NamedTuple):
    """The arguments of pwritev2(2)."""

    fd: int
    data: bytes
    offset: int
    how: int


@dataclass
class _Hold:
    """The held writes of one job.  `fds`: duplicates, since the job may close its files meanwhile.

    `sizes`: by each of those, the size that its file had at the first write.
    """

    writes: list[_Write] = field(default_factory=list)
    size_bytes: int = 0
    fds: dict[tuple[Key, int], int] = field(default_factory=dict)
    sizes: dict[int, int] = field(default_factory=dict)
    keys: set[Key] = field(default_factory=set)
    records: set[ChangedFile] = field(default_factory=set)


class HeldWrites:
    """The held writes of all jobs of one server.  The constructor starts the thread, which ends with the process."""

    def __init__(self, control: HoldControl, session: ServerSession, fence: FileFence) -> None:
        self.logs = CommonLogs()
        self._control, self._session, self._fence = control, session, fence
        self._holds: dict[int, _Hold] = {}
        self._waits: defaultdict[int, LogWaits] = defaultdict(LogWaits)
        self._asked_at_s = 0.0
        self._lock = threading.RLock()
        threading.Thread(target=self._serve_orders, name="held writes", daemon=True).start()

    def note_request(self, header: Header) -> bool:
        """Call this before each request.  Returns whether any writes are held."""
        if self._waits and header.opcode in _ASKING:
            self._asked_at_s = now()
        self.settle()
        return bool(self._session.promised)

    def settle(self) -> None:
        """Show the real size of released files again.  Not during a request, which may have their earlier status."""
        if promised := self._session.promised:
            with self._lock:
                for key in set(promised).difference(*(hold.keys for hold in self._holds.values())):
                    del promised[key]

    def overtaken_by(self, job: int, header: Header, body: memoryview, *, changes: bool) -> list[int]:
        """The jobs whose writes must be carried out before this request of `job`, which is not to be held itself."""
        opcode, node = header.opcode, self._session.nodes.known(header.nodeid)
        with self._lock:
            having = [one for one, hold in self._holds.items() if node is not None and node.key in hold.keys]
            if opcode == Opcode.COPY_FILE_RANGE or (not job and (changes or opcode in _LOCKING)):
                return list(self._holds)
            if changes or opcode in _LOCKING:
                return [one for one in self._holds if one == job or one in having]
            if opcode in (Opcode.FLUSH, Opcode.RELEASE):
                return list(self._holds) if self._close_shows(opcode, body, is_held=bool(having)) else []
        if opcode == Opcode.IOCTL:
            return having if self._shows_offset(body) else []
        is_write_only = opcode == Opcode.OPEN and int.from_bytes(body[:4], "little") & os.O_ACCMODE == os.O_WRONLY
        return having if opcode in _SHOWING_CONTENTS and not is_write_only else []

    def _shows_offset(self, body: memoryview) -> bool:
        if len(body) < OFFSET_QUESTION_IN.size:
            return False
        file = self._session.files.get((args := OFFSET_QUESTION_IN.unpack(body)).fh)
        return file is not None and file.keeper_of_offset(args.offset) is not None

    def _close_shows(self, opcode: int, body: memoryview, *, is_held: bool) -> bool:
        """Whether it may release a lock, or tell a watcher that a file is complete.  A held file stays open here.

        A body that dies with its shim closes all its files.  That must not release what its recovery has to drop.
        """
        files, locks = self._session.files, self._session.locks
        if (file := files.get(int.from_bytes(body[:8], "little"))) is None:
            return False
        if opcode == Opcode.RELEASE:
            is_written = fcntl.fcntl(file.fd, fcntl.F_GETFL) & os.O_ACCMODE != os.O_RDONLY
            deputy_follows = file.is_restored and file.node.key not in self._session.common
            if file.is_inherited or (is_written and (deputy_follows or not is_held)):
                return True
        alike = (one for one in files.values() if one.node.key == file.node.key)
        return locks is not None and (locks.is_held_by_deputy(file.node.key) or any(map(locks.descriptors_of, alike)))

    def wants(self, job: int, body: memoryview, records: dict[Key, ChangedFile]) -> ServedFile | None:
        """The file of this WRITE, if it is to be held.  `records`: those of the job's undo log.  Raises OSError.

        Behind a held write, appends to any file are held too, since they must not overtake it.
        """
        args = WRITE_IN.unpack(body)
        file, hold = self._session.file(args.fh), self._holds.get(job)
        common = self._session.common.get(key := file.node.key)
        if hold is None and not (key in self.logs or (common is not None and common.has_other_users)):
            return None
        if args.write_flags & WRITE_CACHE or args.flags & _WAITS_FOR_DISK:
            return None
        if not (args.flags & os.O_APPEND or file.continues_log(args.offset) or args.offset == self._size_of(file)):
            return None
        self._control.logged_at[job] = now()
        if not self._control.allowed_at[job]:
            return None
        if hold is None and key in records and not records[key].is_held:  # others may have seen earlier lines
            return None
        if (hold is None or key not in hold.keys) and not _has_room(file.fd):
            return None
        if hold is None:
            input_s = max(self._asked_at_s, self._control.told_at[job])
            return file if self._waits[job].may_begin(now(), input_s) else None
        is_full = len(hold.writes) >= _WRITES_MAX or len(hold.fds) >= _FILES_MAX
        return None if is_full or hold.size_bytes + args.size > _BYTES_MAX else file

    def _size_of(self, file: ServedFile) -> int:
        return max(os.stat(file.fd).st_size, self._session.promised.get(file.node.key, (0, 0))[0])

    @contextlib.contextmanager
    def holding(self, job: int, file: ServedFile, record: ChangedFile | None, *, is_first: bool) -> Iterator[None]:
        """Hold what is written to `file` in this context.  `is_first`: the job has not changed it since its point."""
        file.divert = partial(self._add, job, file, record, is_first)
        try:
            yield
        finally:
            file.divert = None
        if not self._control.allowed_at[job]:  # the shim has ended the hold meanwhile, and may have seen no write
            self.release(job)

    def _add(
        self,
        job: int,
        file: ServedFile,
        record: ChangedFile | None,
        is_first: bool,
        fd: int,
        data: memoryview,
        offset: int,
        how: int,
    ) -> int:
        key = file.node.key
        with self._lock:
            hold = self._holds.get(job) or _Hold()
            if (way := (key, fd)) not in hold.fds:
                hold.fds[way] = os.dup(fd)
                hold.sizes[hold.fds[way]] = os.stat(fd).st_size
            self._session.promised[key] = self._size_of(file) + len(data), time.time_ns()
            hold.writes.append(_Write(hold.fds[way], bytes(data), offset, how))
            hold.size_bytes += len(data)
            hold.keys.add(key)
            if record is not None:
                record.is_held |= is_first
                hold.records.add(record)
            self._holds[job] = hold
            self._waits[job].note_write(now())
            self._control.held_since[job] = self._control.held_since[job] or now()
        return len(data)

    def release(self, job: int) -> bool:
        """Carry out the job's held writes.  If one fails, the job is given up, and the result is False."""
        with self._lock:
            if (hold := self._holds.get(job)) is None:
                return True
            self._waits[job].note_release(now())
            for record in hold.records:
                record.is_held = False
                record.has_other_writer |= record.was_changed
            try:
                truncated = self._truncated_after_end(job, hold)
                for write in hold.writes:
                    if write.fd not in truncated:
                        _carry_out(write)
            except OSError as error:
                self._session.write_failed(job, error.errno or 0)
                return False
            finally:
                for record in hold.records:
                    record.note_change()
                self.drop(job)
            return True

    def _truncated_after_end(self, job: int, hold: _Hold) -> set[int]:
        """After a SIGKILL, a new run may have begun the log anew.  That would have erased these writes too."""
        truncated = {fd for fd, size_bytes in hold.sizes.items() if os.stat(fd).st_size < size_bytes}
        return truncated if truncated and self._fence.has_root_ended(job) else set()

    def drop(self, job: int) -> None:
        """Forget the job's held writes."""
        with self._lock:
            if (hold := self._holds.pop(job, None)) is not None:
                for fd in hold.fds.values():
                    os.close(fd)
                self._control.held_since[job] = 0.0

    def forget_ended(self, is_logged: Callable[[int], bool]) -> None:
        """Forget how the jobs have behaved that have no undo log any more."""
        with self._lock:
            for job in [job for job in self._waits if not is_logged(job)]:
                del self._waits[job]

    def _serve_orders(self) -> None:
        channel = self._control.servers_end
        with contextlib.suppress(ConnectionError):  # the shim has ended
            while order := channel.recv(JOB.size):
                self.release(*JOB.unpack(order))
                channel.send(order)
        for job in list(self._holds):
            self.release(job)


def _has_room(fd: int) -> bool:
    """As for write-behind: the job cannot be told of a failure any more."""
    return room_bytes(fd) >= ROOM_BYTES and file_system_of(fd).has_large_files


def _carry_out(write: _Write) -> None:
    """After a short write, the next one succeeds or raises the cause."""
    data, offset = memoryview(write.data), write.offset
    while data:
        count = linux_calls.pwrite(write.fd, data, offset, write.how)
        data, offset = data[count:], offset if offset < 0 else offset + count
