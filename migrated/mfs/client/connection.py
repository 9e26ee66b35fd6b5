"""The client side of an MFS connection: forwards FUSE messages between the kernel and a file server.

Used by the FUSE proxy and by /mfs. It buffers both directions and tracks unanswered requests. Where home has allowed
it, it answers locally (see empty_xattrs, prefetched_replies, dir_leases and write_behind in mfs/protocol, host_copies
and proxy_modes). Never waits for home: the caller polls the descriptors.
"""

import contextlib
import enum
import errno
import math
import os
import ssl
import struct
import time
from collections import deque
from collections.abc import Mapping
from typing import Final

from migrated.core.syscall_rules import OFFSET_QUESTION
from migrated.linux.buffers import buffer
from migrated.linux.resumable_stream import ResumableStream, Stream, pending
from migrated.mfs.client.fifo_opens import holds_fifo_open
from migrated.mfs.client.held_requests import HeldRequests
from migrated.mfs.client.jail_parts import JailParts
from migrated.mfs.client.new_inodes import COUNTED
from migrated.mfs.client.order_gate import GATED, PlainGate
from migrated.mfs.client.proxy_modes import ProxyMode
from migrated.mfs.client.uid_swap import write_reply
from migrated.mfs.protocol.dir_leases import DirLeaseCache
from migrated.mfs.protocol.empty_xattrs import XattrCache
from migrated.mfs.protocol.extensions import Extension
from migrated.mfs.protocol.fuse_constants import UNANSWERED, Notify, Opcode
from migrated.mfs.protocol.fuse_init import HAS_COPIES, HOLDS_PROGRAMS, HOLDS_STAND_INS, ask_for_tags, offer_extensions
from migrated.mfs.protocol.fuse_structs import HEADER, LINK_IN, WRITE_IN, WRITE_OUT
from migrated.mfs.protocol.fuse_wire import (
    HEADER_BYTES,
    MAX_REQUEST_BYTES,
    NO_ANSWER,
    ONLY_IN_PROXY,
    REPLY_HEADER_BYTES,
    changes_something,
    error_reply,
    extend_file,
    invalidate_pages,
    reply,
)
from migrated.mfs.protocol.growing_files import ACTION, CHANGES, TELL_SIZE, GrowingFiles, growth_in
from migrated.mfs.protocol.invalidation_order import number_in
from migrated.mfs.protocol.no_opens import NEEDS_HOME
from migrated.mfs.protocol.prefetched_replies import PrefetchCache
from migrated.mfs.protocol.request_order import RequestOrder
from migrated.mfs.protocol.sequence import Counts
from migrated.mfs.protocol.stand_ins import STAND_IN, action_on
from migrated.mfs.protocol.write_behind import LATE_BYTES, LATE_S, WriteBehind

BATCH_BYTES: Final = 4 * MAX_REQUEST_BYTES
LAZY_S, _LAZY_BYTES = 0.002, 4096
"""FORGETs and some RELEASEs wait, up to this many bytes, for the next request. That saves home a wake-up.
An acknowledged write waits for LAZY_S, so that it leaves together with further writes or with its close."""
_RELEASES: Final = (Opcode.RELEASE, Opcode.RELEASEDIR)
"""Answered locally: no process waits for these replies, and the kernel ignores their contents."""
_LOCKS: Final = (Opcode.SETLK, Opcode.SETLKW)
_RECALLING: Final[dict[int, bytes]] = {
    Opcode.GETATTR: b"use a file that has just been cut at home, in several threads or processes at once",
    Opcode.OPEN: b"start the 32-bit program ",
    Opcode.SETLK: b"wait for a database that another process is writing to",
    Opcode.WRITE: b"write more to a common file than its host can pass on in one piece",
}
"""What a job was about to do if home refuses the request with NEEDS_HOME.  The reply may add a path."""
_ENDS_COPY: Final = frozenset({Opcode.WRITE, Opcode.FALLOCATE, Opcode.SETATTR, Opcode.FORGET})
_FUSE_GONE: Final = (errno.ENODEV, errno.ENOTCONN, errno.ECONNABORTED, errno.EPERM, errno.EBADF)
_REQUEST: Final = struct.Struct("=IIQQ")
_REPLY: Final = struct.Struct("=IiQ")
_WANT_READ: Final = (BlockingIOError, ssl.SSLWantReadError)
_ROUNDS: Final = 16
_FORGETS_WANTED_MAX: Final = 64
_CALLER: Final = struct.Struct("=32xI")
_COMMAND: Final = struct.Struct("=52xI")
_INVAL_INODE: Final = struct.Struct("=16xQqq")


class ProxyEndReason(enum.Enum):
    """Why a connection, and with it the FUSE proxy, ended."""

    UNMOUNTED = "the file system was unmounted"
    HOME_GONE = "the home node closed the connection"
    STALLED = "the home node owed an answer for too long"
    STOPPED = "it was told to stop"
    BROKEN = "the home node sent something that is no FUSE reply"


class Ended(Exception):
    """The connection has ended. Raised by `take`, `send` and `receive`."""

    def __init__(self, reason: ProxyEndReason) -> None:
        super().__init__(reason.value)
        self.reason = reason


class ProxyConnection:
    """One connection to a file server. `fuse_fd` and `stream` are non-blocking, and the caller keeps owning them.

    * `order` enables write-behind. A RequestOrder also counts the RELEASEs that others can notice.
    * `gate` holds back what would break the rule of order, and writes the messages that can block.
    * `jail` is None for /mfs. That mount is for all users, so LISTXATTR goes to home: root sees more names than others.
    * `modes` need a RequestOrder. Home chooses one of them by a message whose code is its key.
    """

    def __init__(
        self,
        fuse_fd: int,
        stream: Stream,
        order: Counts | None,
        gate: PlainGate,
        jail: JailParts | None = None,
        modes: Mapping[int, ProxyMode] | None = None,
    ) -> None:
        self.requests = self.replies = self.refused = 0
        self._fuse_fd = fuse_fd
        self._stream = stream
        self._secure = isinstance(stream, (ssl.SSLSocket, ResumableStream))
        self._gate, self._inodes = gate, gate.inodes
        self._parts = parts = jail or JailParts()
        self._copies, self._cached, self._roots, self._held = parts.copies, parts.cached, parts.roots, parts.held
        self._out = buffer(BATCH_BYTES)
        self._out_start = self._out_end = self._out_retry = self._lazy_bytes = 0
        self._inbox = buffer(BATCH_BYTES)
        self._in_end = 0
        self._pending: dict[int, int] = {}
        """The opcodes of the requests that home has yet to answer."""
        self._callers: dict[int, int] = {}
        """The calling thread of each of those that home may refuse with NEEDS_HOME."""
        self._checking: dict[int, bytes] = {}
        """The header of each that is in TELL_SIZE."""
        self._growing = GrowingFiles() if parts.jobs is None else GrowingFiles(parts.jobs.has_ended)
        self._send_wants_read = self._recv_wants_write = False
        self._received_at = 0.0
        self._xattrs = XattrCache()
        self._xattr_opcodes = {Opcode.GETXATTR} if jail is None else {Opcode.GETXATTR, Opcode.LISTXATTR}
        self._prefetched = PrefetchCache()
        self._dir_leases = DirLeaseCache()
        self._modes, self._mode = modes or {}, ProxyMode()
        self._late_until_s = 0.0
        """When the late requests in the send buffer must leave; 0 if it has none."""
        writes = order.writes if isinstance(order, RequestOrder) else order
        self._write_behind = WriteBehind(writes) if writes is not None else None
        self._releases = order.releases if isinstance(order, RequestOrder) else None
        self._input_marks = order.input_marks if isinstance(order, RequestOrder) else None
        self._unconfirmed: set[int] = set()
        """The RELEASEs that are answered here, but to which home replies too."""
        self._forgets_wanted: deque[int] = deque(maxlen=_FORGETS_WANTED_MAX)

    def has_room(self) -> bool:
        """Whether the send buffer has room for another request."""
        return self._out_end <= BATCH_BYTES - MAX_REQUEST_BYTES

    def room(self) -> memoryview:
        """The free part of the send buffer. Read the next request into it, then call `take`."""
        return self._out[self._out_end :]

    def is_lazy(self) -> bool:
        """Whether there are requests to send that are not urgent, and may wait for LAZY_S or more."""
        return self._lazy_bytes > 0 or self._dir_leases.has_unused() or self._mode.has_unused()

    def late_s(self) -> float | None:
        """Seconds for which the late requests may still wait before `send`; None if there are none."""
        return max(0.0, self._late_until_s - time.monotonic()) if self._late_until_s else None

    def hurry(self) -> None:
        """Make the late requests urgent."""
        if self._late_until_s:
            self._late_until_s, self._lazy_bytes = 0.0, 0

    def is_urgent(self) -> bool:
        """Whether there is data to send now."""
        return self._out_end - self._out_start > self._lazy_bytes

    def wants_to_write(self) -> bool:
        """Whether the caller should poll the stream for writability."""
        return self._recv_wants_write or (self.is_urgent() and not self._send_wants_read)

    def silent_s(self) -> float | None:
        """Seconds for which home has been silent while a reply is outstanding, or None if none is."""
        if self._pending or self._unconfirmed or (self._write_behind is not None and self._write_behind.is_behind):
            return time.monotonic() - self._received_at
        return None

    def answers(self, request: bytes) -> bool:
        """Try to answer a GETXATTR locally, which is faster than `take`. Returns whether it was answered."""
        _, opcode, unique, node_id = _REQUEST.unpack_from(request)
        if answer := self._xattrs.answer(opcode, unique, node_id, request, time.monotonic()):
            self.requests += 1
            self._write(answer)
        return bool(answer)

    def take(self, count: int) -> bool:
        """Answer or queue the request of `count` bytes in `room()`. Returns whether another is likely to follow."""
        request = self._out[self._out_end : self._out_end + count]
        _, opcode, unique, node_id = _REQUEST.unpack_from(request)
        now = time.monotonic()
        self.requests += 1
        if opcode in GATED and self._gate.holds_request(opcode, node_id, request, now, self._mode.closes):
            return True
        return self._serve(request, opcode, unique, node_id, now)

    def take_passed(self) -> None:
        """Take the requests that the gate holds no longer, as far as there is room."""
        while self._gate.passed and self.has_room():
            request = self._gate.passed.popleft()
            _, opcode, unique, node_id = _REQUEST.unpack_from(request)
            self.room()[: len(request)] = request
            self._serve(self.room()[: len(request)], opcode, unique, node_id, time.monotonic())

    def _serve(self, request: memoryview, opcode: int, unique: int, node_id: int, now: float) -> bool:
        count, write_behind, mode = len(request), self._write_behind, self._mode
        if node_id & STAND_IN and self._held is not None and opcode not in UNANSWERED:
            self._hold(self._held, unique, node_id, HEADER.unpack(request).pid)
            return True
        if opcode in TELL_SIZE:
            self._growing.forget_ended(node_id, _CALLER.unpack_from(request)[0])
        if opcode in CHANGES and self._holds_change(opcode, unique, node_id, request, now):
            return True
        if opcode in _ENDS_COPY and self._copies is not None:
            self._copies.forget(node_id)
        if opcode in _ENDS_COPY and self._cached is not None:
            self._cached.forget(node_id)
        if opcode in COUNTED and self._inodes is not None:
            self._inodes.note_request(opcode, unique, node_id, request)
        if answer := self._local_reply(opcode, unique, node_id, request, now):
            if self._inodes is not None:
                self._inodes.note_reply(unique, answer)
            pages, report = mode.answered(opcode, node_id, request, now)
            if pages:
                self._store(pages)
            if report:
                self._queue_late(report, now)
            self._write(answer)
            return True
        if self.silent_s() is None:
            self._received_at = now
        if opcode == Opcode.READ and self._cached is not None:
            if (condition := self._cached.prepare(unique, node_id, request, now)) is None:
                self._pending[unique] = opcode
                return True
            self.room()[count : count + len(condition)] = condition
            count += len(condition)
            _REQUEST.pack_into(request, 0, count, opcode, unique, node_id)
        (thread,) = _CALLER.unpack_from(request)
        self._complete(opcode, unique, node_id, request, thread)
        if opcode == Opcode.WRITE and write_behind and (answer := write_behind.answer(unique, request, now)):
            self._write(answer)
            self._queue_acknowledged(write_behind, node_id, request, now)
            return False
        mode.forwarded(opcode, unique, node_id, request)
        if opcode == Opcode.INIT:
            ask_for_tags(request[HEADER_BYTES:])
            copies = 0 if self._copies is None else HAS_COPIES
            holds = 0 if self._held is None else HOLDS_STAND_INS | HOLDS_PROGRAMS
            offer_extensions(request[HEADER_BYTES:], copies | holds)
        elif opcode == Opcode.OPEN and mode.has_unused():
            # How home opens a file depends on its other handles, so the releases go first.
            both = mode.give_back() + request
            count = len(both)
            self.room()[:count] = both
        self._out_end += count
        if write_behind:
            write_behind.sent()
        if opcode in _RELEASES:
            self._write(reply(unique))
            if self._releases is not None and self._mode.closes.is_noticed(request):
                self._releases.begins(1)
                self._unconfirmed.add(unique)
                if not self._mode.closes.may_be_locked(request):
                    self._delay(count, now)
                return True
            _REQUEST.pack_into(request, 0, count, opcode, NO_ANSWER, node_id)
            may_wait = self._mode.closes.may_wait(request)
        elif opcode in UNANSWERED:
            may_wait = opcode == Opcode.FORGET and node_id not in self._forgets_wanted
        else:
            if opcode in _LOCKS:
                self._mode.closes.locks(node_id)
            if opcode in _RECALLING:
                self._callers[unique] = thread
            self._pending[unique] = opcode
            return len(self._pending) > 1
        if may_wait and self._lazy_bytes < _LAZY_BYTES:
            self._lazy_bytes += count
            if mode.may_be_late:
                self._late_until_s = self._late_until_s or now + LATE_S
        return True

    def has_waiting_reads(self) -> bool:
        """Whether `retry_reads` has work."""
        return self._cached is not None and bool(self._cached.waiting)

    def retry_reads(self) -> None:
        """Take again the READs that wait for the fetch of another proxy."""
        waiting = {} if self._cached is None else self._cached.waiting
        for unique, request in list(waiting.items()):
            if self.has_room():
                del waiting[unique]
                self._pending.pop(unique, None)
                self.room()[: len(request)] = request
                self.take(len(request))

    def _complete(self, opcode: int, unique: int, node_id: int, request: memoryview, thread: int) -> None:
        """Add to a request what home needs to know.  A mode may put the job's number in place of the thread's."""
        if opcode in TELL_SIZE:
            self._checking[unique] = bytes(request[:HEADER_BYTES])
        self._mode.complete(opcode, unique, node_id, request)
        if self._roots is not None and changes_something(opcode, request[HEADER_BYTES:]):
            self._roots.mark(request, thread, _CALLER.unpack_from(request)[0] if self._mode.numbers_jobs else 0)

    def _hold(self, held: HeldRequests, unique: int, stand_in: int, thread: int) -> None:
        if thread:
            held.hold(unique, thread, action_on(stand_in))
        else:  # it is outside the jail, and may be the shim's loop itself
            self._write(error_reply(unique, errno.EREMOTE))

    def _holds_change(self, opcode: int, unique: int, node_id: int, request: memoryview, now: float) -> bool:
        node_id = LINK_IN.unpack(request, HEADER_BYTES).value if opcode == Opcode.LINK else node_id
        (thread,) = _CALLER.unpack_from(request)
        if self._held is None or not thread or self._growing.allows_change(node_id, thread, now):
            return False
        self._held.hold(unique, thread, ACTION)
        return True

    def _holds_size(self, header: bytes, message: memoryview) -> bool:
        """Give the kernel the size of a file that has grown, or hold the request: see growing_files.py."""
        asked = HEADER.unpack(header)
        if self._held is None or not asked.pid or (growth := growth_in(asked.opcode, message)) is None:
            return False
        node_id, before = asked.nodeid, []
        if self._growing.is_new(node_id, growth):
            if not self._growing.takes(node_id, growth, asked.pid, self._received_at):
                self._held.hold(asked.unique, asked.pid, ACTION)
                return True
            before = [invalidate_pages(node_id), extend_file(node_id, growth.size_bytes, growth.last_byte)]
        self._gate.precede_reply(asked.unique, before)
        return False

    def _queue_acknowledged(self, write_behind: WriteBehind, node_id: int, write: memoryview, now: float) -> None:
        self._mode.acknowledged(node_id, write)
        start = self._out_end
        self._out_end = write_behind.append(self._out, start, start + len(write))
        self._delay(self._out_end - start, now, self._mode.late_write_s)

    def _queue_late(self, message: bytes, now: float) -> None:
        self.room()[: len(message)] = message
        self._out_end += len(message)
        if self._write_behind:
            self._write_behind.sent()
        self._delay(len(message), now)

    def _delay(self, count: int, now: float, late_s: float = LATE_S) -> None:
        """Let the `count` bytes that were queued last be late, unless the queue is urgent or long."""
        queued = self._out_end - self._out_start
        if queued - count <= self._lazy_bytes and queued < LATE_BYTES:
            until_s = now + (late_s if self._mode.may_be_late else LAZY_S)
            self._lazy_bytes, self._late_until_s = queued, min(self._late_until_s or math.inf, until_s)

    def fail(self, error: int) -> None:
        """Fail all outstanding requests with the errno `error`."""
        with contextlib.suppress(Ended):  # unmounted: no process is waiting
            while self._pending:
                self._write(error_reply(self._pending.popitem()[0], error))
            for unique in self._gate.abandon():
                self._write(error_reply(unique, error))

    def send(self) -> None:
        """Send as much of the queued data as the stream accepts."""
        self._send_wants_read, self._lazy_bytes = False, 0
        if self._write_behind:
            self._write_behind.sent()
        self._late_until_s = 0.0
        self._mode.sent(time.monotonic())
        if self.has_room() and (self._dir_leases or self._mode.has_unused()):
            unused = self._mode.give_back() + self._dir_leases.give_back(time.monotonic())
            self.room()[: len(unused)] = unused
            self._out_end += len(unused)
        try:
            while self._out_start < self._out_end:
                # OpenSSL wants an unfinished write repeated with the very same bytes.
                end = self._out_retry or self._out_end
                self._out_retry = end
                count = self._stream.send(self._out[self._out_start : end])
                self._out_retry = 0
                self._out_start += count
        except BlockingIOError, ssl.SSLWantWriteError:
            if not self._secure:
                self._out_retry = 0
            return
        except ssl.SSLWantReadError:
            self._send_wants_read = True
            return
        except OSError as error:
            raise Ended(ProxyEndReason.HOME_GONE) from error
        self._out_start = self._out_end = 0

    def receive(self) -> bool:
        """Process incoming messages. Returns True if more may be available without the stream becoming readable."""
        self._recv_wants_write = False
        for _ in range(_ROUNDS):
            try:
                count = self._stream.recv_into(self._inbox[self._in_end :])
            except _WANT_READ:
                return False
            except ssl.SSLWantWriteError:
                self._recv_wants_write = True
                return False
            except OSError as error:
                raise Ended(ProxyEndReason.HOME_GONE) from error
            if count == 0:
                raise Ended(ProxyEndReason.HOME_GONE)
            self._in_end += count
            self._deliver()
            if self._in_end == 0 and not pending(self._stream):
                return False
        return True

    def _local_reply(self, opcode: int, unique: int, node_id: int, request: memoryview, now: float) -> bytes:
        """The reply to a request if it can be given locally, otherwise empty."""
        if opcode in self._xattr_opcodes:
            return self._xattrs.answer(opcode, unique, node_id, request, now)
        if opcode == Opcode.IOCTL and _COMMAND.unpack_from(request) != (OFFSET_QUESTION,):  # as for isatty(3)
            return error_reply(unique, errno.ENOTTY)
        if answer := self._mode.answer(opcode, unique, node_id, request, now):
            return answer
        if opcode == Opcode.READ and self._copies and (answer := self._copies.answer(unique, node_id, request)):
            return answer
        if opcode == Opcode.WRITE and self._mode.is_locked(node_id) and (answer := self._amend(unique, request)):
            return answer
        if self._prefetched and (answer := self._prefetched.answer(opcode, unique, node_id, request, now)):
            return answer
        return self._dir_leases.answer(opcode, unique, node_id, request, now) if self._dir_leases else b""

    def _amend(self, unique: int, write: memoryview) -> bytes:
        """GCC goes back to fill in the length of each record, which would keep its writes from being merged."""
        is_amended = self._write_behind is not None and self._write_behind.amends(self._out, write)
        return reply(unique, WRITE_OUT.pack(WRITE_IN.unpack(write, HEADER_BYTES).size)) if is_amended else b""

    def _deliver(self) -> None:
        inbox, end = self._inbox, self._in_end
        start = 0
        self._received_at = time.monotonic()
        while end - start >= REPLY_HEADER_BYTES:
            length, error, unique = _REPLY.unpack_from(inbox, start)
            if not REPLY_HEADER_BYTES <= length <= MAX_REQUEST_BYTES:
                raise Ended(ProxyEndReason.BROKEN)
            if end - start < length:
                break
            if unique:
                self._reply(unique, inbox[start : start + length])
            elif error:
                self._notify(error, inbox[start : start + length])
            start += length
        if start:
            rest = end - start
            if rest:
                inbox[:rest] = inbox[start:end]
            self._in_end = rest

    def _notify(self, code: int, message: memoryview) -> None:
        """Handle an unsolicited message. Invalidating names or pages can block; invalidating attributes cannot."""
        self._mode.notified(code, message, self._received_at)
        if code == Notify.INVAL_ENTRY:
            if self._gate.expire_name(message):
                self._forget_attributes(number_in(message))
        elif code == Extension.ECHO:
            self._gate.notify(message)
        elif code == Extension.STALE_PAGES:
            stale = memoryview(invalidate_pages(number_in(message)))
            self._gate.drop_pages(stale, self._pending, before_next_reply=False)
        elif code == Extension.INPUT_IN_DOUBT and self._input_marks is not None:
            self._input_marks.doubt()
        elif code == Extension.FORGET_WANTED:
            self._forgets_wanted.append(number_in(message))
        elif code == Extension.NO_XATTRS:
            self._xattrs.record(message, time.monotonic())
        elif code == Notify.STORE:
            self._store(message)
        elif code == Extension.DONE and self._write_behind:
            self._write_behind.done(message)
        elif code == Extension.CREDIT and self._write_behind:
            self._write_behind.record(message, time.monotonic())
        elif code == Extension.LOCAL_CLOSE:
            self._mode.closes.is_allowed = True
        elif code == Extension.PREFETCH:
            self._prefetched.record(message, time.monotonic())
        elif code == Extension.DIR_LEASE:
            self._dir_leases.record(message, time.monotonic())
        elif code in (Extension.AMENDMENT, Extension.ABSENCE):
            self._dir_leases.amended(message, is_absent=code == Extension.ABSENCE)
        elif code == Extension.CACHE_MISSING:
            self._dir_leases.allow_caching(message)
        elif code == Extension.CONTENT and self._copies is not None:
            self._copies.record(message)
            if self._cached is not None:
                self._cached.record(message)
        elif code in self._modes and self._write_behind:
            self._modes[code].closes, self._mode = self._mode.closes, self._modes[code]
            self._write_behind.credit_lifetime_s = LATE_S  # or a slow writer would wait for home at each write
        elif code == Notify.INVAL_INODE and len(message) == _INVAL_INODE.size:
            self._invalidate(message)

    def _store(self, message: bytes | memoryview) -> bool:
        """Returns False if the kernel does not have the inode."""
        with contextlib.suppress(OSError):
            return bool(os.write(self._fuse_fd, message))
        return False

    def _invalidate(self, message: memoryview) -> None:
        node_id, offset, _ = _INVAL_INODE.unpack(message)
        self._forget_attributes(node_id)
        if offset >= 0:
            if self._copies is not None:
                self._copies.forget(node_id)
            self._gate.drop_pages(message, self._pending, before_next_reply=True)
        elif offset != ONLY_IN_PROXY and not self._store(message) and self._inodes is not None:
            self._inodes.note_failure(node_id)

    def _forget_attributes(self, node_id: int) -> None:
        self._xattrs.forget(node_id)
        self._prefetched.forget(node_id)
        self._dir_leases.forget(node_id)
        self._mode.invalidated(node_id)

    def _reply(self, unique: int, message: memoryview) -> None:
        if self._releases is not None and unique in self._unconfirmed:
            self._unconfirmed.remove(unique)
            self._releases.is_done(self._releases.done + 1)
            return
        if unique not in self._pending:  # it could answer a request of another connection
            self.refused += 1
            return
        self.replies += 1
        opcode, thread = self._pending.pop(unique), self._callers.pop(unique, 0)
        if opcode == Opcode.READ and self._cached is not None:
            message = self._cached.complete(unique, _REPLY.unpack_from(message)[1], message)
        if self._inodes is not None:
            self._inodes.note_reply(unique, message)
        header = self._checking.pop(unique, None)
        if self._mode.takes_reply(unique, message, self._received_at):
            return
        if header is not None and opcode == Opcode.GETATTR and holds_fifo_open(self._parts, header, message):
            return
        if header is not None and self._holds_size(header, message):
            return
        if thread and self._held is not None and _REPLY.unpack_from(message)[1] == -NEEDS_HOME:
            self._held.hold(unique, thread, _RECALLING[opcode] + message[REPLY_HEADER_BYTES:])
            return
        self._gate.pass_reply(opcode, unique, message, self._write, self._received_at)

    def _write(self, reply: bytes | memoryview) -> None:
        try:
            write_reply(self._fuse_fd, reply)
        except OSError as error:
            if error.errno in _FUSE_GONE:
                raise Ended(ProxyEndReason.UNMOUNTED) from error
            # ENOENT: the caller was killed in the meantime. Anything else leaves that one caller waiting.
            if error.errno != errno.ENOENT:
                self.refused += 1
