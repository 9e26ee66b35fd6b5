"""One connection from a kernel to a file server, as the guest's pump and /mfs have it: FUSE messages on a stream.

Owns what is on its way, and knows which requests wait for an answer.  It answers by itself what home has allowed it to
(see access_lists, foretelling, rosters, written_ahead).  Never blocks; its user waits for the descriptors.
"""

from __future__ import annotations

import contextlib
import enum
import errno
import os
import ssl
import struct
import time
from collections.abc import Callable
from typing import Final

from migrated.linux.buffers import buffer
from migrated.linux.resumable_stream import ResumableStream, pending
from migrated.linux.resumable_stream import Stream as Stream
from migrated.mfs.protocol.dir_leases import AMENDMENT, ROSTER, Rosters
from migrated.mfs.protocol.empty_xattrs import NO_LIST, PlainFiles
from migrated.mfs.protocol.fuse_constants import UNANSWERED, Notify, Opcode
from migrated.mfs.protocol.fuse_wire import NO_ANSWER, REPLY_HEADER_BYTES, error_reply, reply
from migrated.mfs.protocol.invalidation_order import ECHO
from migrated.mfs.protocol.prefetched_replies import FORETOLD, Foretold
from migrated.mfs.protocol.sequence import Counts
from migrated.mfs.protocol.write_behind import CREDIT, DONE, JOINED_BYTES, WrittenAhead

MAX_REQUEST_BYTES: Final = (1 << 20) + (64 << 10)
"""Largest message in either direction: the kernel's largest write and room for its head."""
BATCH_BYTES: Final = 4 * MAX_REQUEST_BYTES
LAZY_S, _LAZY_BYTES = 0.002, 4096
"""That the kernel has forgotten an inode waits so long for the next request, rather than wake home by itself."""
_RELEASES: Final = (Opcode.RELEASE, Opcode.RELEASEDIR)
"""No process waits for their answers, and the kernel does not look at them."""
_FUSE_GONE: Final = (errno.ENODEV, errno.ENOTCONN, errno.ECONNABORTED, errno.EPERM, errno.EBADF)
_REQUEST: Final = struct.Struct("=IIQQ")
_REPLY: Final = struct.Struct("=IiQ")
_WANT_READ: Final = (BlockingIOError, ssl.SSLWantReadError)
_ROUNDS: Final = 16
_ABOUT_INODE: Final = struct.Struct("=16xQqq")


class PumpReason(enum.Enum):
    """Why a line, and with it a pump, ended."""

    UNMOUNTED = "the file system was unmounted"
    HOME_GONE = "the home node closed the connection"
    STALLED = "the home node owed an answer for too long"
    STOPPED = "it was told to stop"
    BROKEN = "the home node sent something that is no FUSE reply"


class Ended(Exception):
    """The line is of no more use; raised by `take`, `send` and `receive`."""

    def __init__(self, reason: PumpReason) -> None:
        super().__init__(reason.value)
        self.reason = reason


class Line:
    """`fuse_fd` and `stream` are non-blocking and stay the caller's.

    `order`: small writes may be answered ahead.  `slowly` takes the messages at which the kernel may block.
    `for_everybody`: root is shown attributes that others are not.
    """

    def __init__(
        self,
        fuse_fd: int,
        stream: Stream,
        order: Counts | None,
        slowly: Callable[[memoryview], None],
        *,
        for_everybody: bool = False,
    ) -> None:
        self.requests = self.replies = self.refused = 0
        self.more_soon = False
        """The last request was one of many small writes: it is better to wait for the next before it is sent."""
        self._fuse_fd = fuse_fd
        self._stream = stream
        self._secure = isinstance(stream, (ssl.SSLSocket, ResumableStream))
        self._slowly = slowly
        self._out = buffer(BATCH_BYTES)
        self._out_start = self._out_end = self._out_retry = self._lazy_bytes = 0
        self._inbox = buffer(BATCH_BYTES)
        self._in_end = 0
        self._due: set[int] = set()
        self._send_wants_read = self._recv_wants_write = self._behind = False
        self._heard_at = 0.0
        self._plain = PlainFiles()
        self._about_attributes = {Opcode.GETXATTR} if for_everybody else {Opcode.GETXATTR, Opcode.LISTXATTR}
        self._foretold = Foretold()
        self._rosters = Rosters()
        self._ahead = WrittenAhead(order) if order is not None else None

    def has_room(self) -> bool:
        """Whether another request can be taken."""
        return self._out_end <= BATCH_BYTES - MAX_REQUEST_BYTES

    def room(self) -> memoryview:
        """Where that is to be put before `take`."""
        return self._out[self._out_end :]

    def is_lazy(self) -> bool:
        """Whether something is to be sent within LAZY_S."""
        return self._lazy_bytes > 0 or self._rosters.has_unused()

    def is_urgent(self) -> bool:
        """Whether something is to be sent now."""
        return self._out_end - self._out_start > self._lazy_bytes

    def wants_to_write(self) -> bool:
        """Whether it waits for the stream to become writable."""
        return self._recv_wants_write or (self.is_urgent() and not self._send_wants_read)

    def silent_s(self) -> float | None:
        """For how long home has owed something without a word; None when it owes nothing."""
        if self._due or (self._ahead is not None and self._ahead.is_behind):
            return time.monotonic() - self._heard_at
        return None

    def answers(self, request: bytes) -> bool:
        """Answer a GETXATTR if that can be done here, more quickly than `take` would; whether it could."""
        _, opcode, unique, node_id = _REQUEST.unpack_from(request)
        if answer := self._plain.answer(opcode, unique, node_id, request, time.monotonic()):
            self.requests += 1
            self._write(answer)
        return bool(answer)

    def take(self, count: int) -> bool:
        """Answer the request of so many bytes in `room`, or keep it to be sent; whether another one is likely."""
        request = self._out[self._out_end : self._out_end + count]
        _, opcode, unique, node_id = _REQUEST.unpack_from(request)
        now, ahead = time.monotonic(), self._ahead
        self.requests += 1
        self.more_soon = False
        if answer := self._known(opcode, unique, node_id, request, now):
            self._write(answer)
            return True
        if self.silent_s() is None:
            self._heard_at = now
        if opcode == Opcode.WRITE and ahead and (answer := ahead.answer(unique, request, now)):
            self._write(answer)
            self._out_end = ahead.append(self._out, self._out_end, self._out_end + count)
            self.more_soon = ahead.more_soon and self._out_end - self._out_start < JOINED_BYTES
            return False
        self._out_end += count
        if ahead:
            ahead.sent()
        if opcode in _RELEASES:
            self._write(reply(unique))
            _REQUEST.pack_into(request, 0, count, opcode, NO_ANSWER, node_id)
        elif opcode not in UNANSWERED:
            self._due.add(unique)
            return len(self._due) > 1
        elif opcode == Opcode.FORGET and self._lazy_bytes < _LAZY_BYTES:
            self._lazy_bytes += count
        return True

    def fail(self, error: int) -> None:
        """Give this errno to all who wait for home."""
        with contextlib.suppress(Ended):  # unmounted: nobody waits
            while self._due:
                self._write(error_reply(self._due.pop(), error))

    def send(self) -> None:
        """Send what waits, as far as the stream takes it."""
        self._send_wants_read, self.more_soon, self._lazy_bytes = False, False, 0
        if self._ahead:
            self._ahead.sent()
        if self._rosters and self.has_room() and (unused := self._rosters.give_back(time.monotonic())):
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
        except (BlockingIOError, ssl.SSLWantWriteError):
            if not self._secure:
                self._out_retry = 0
            return
        except ssl.SSLWantReadError:
            self._send_wants_read = True
            return
        except OSError as error:
            raise Ended(PumpReason.HOME_GONE) from error
        self._out_start = self._out_end = 0

    def receive(self) -> bool:
        """Take in what is there; True when there may be more without the stream becoming readable."""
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
                raise Ended(PumpReason.HOME_GONE) from error
            if count == 0:
                raise Ended(PumpReason.HOME_GONE)
            self._in_end += count
            self._deliver()
            if self._in_end == 0 and not pending(self._stream):
                return False
        return True

    def _known(self, opcode: int, unique: int, node_id: int, request: memoryview, now: float) -> bytes:
        """The reply to a request; empty when home must be asked."""
        if opcode in self._about_attributes:
            return self._plain.answer(opcode, unique, node_id, request, now)
        if opcode == Opcode.IOCTL:  # home has none, and Python asks every file whether it is a terminal
            return error_reply(unique, errno.ENOTTY)
        if self._foretold and (answer := self._foretold.answer(opcode, unique, node_id, request, now)):
            return answer
        return self._rosters.answer(opcode, unique, node_id, request, now) if self._rosters else b""

    def _deliver(self) -> None:
        inbox, end = self._inbox, self._in_end
        start = 0
        self._heard_at = time.monotonic()
        while end - start >= REPLY_HEADER_BYTES:
            length, error, unique = _REPLY.unpack_from(inbox, start)
            if not REPLY_HEADER_BYTES <= length <= MAX_REQUEST_BYTES:
                raise Ended(PumpReason.BROKEN)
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
        """Home has changed what the kernel still believes: attributes, which take no lock, a name, or pages."""
        if code in (Notify.INVAL_ENTRY, ECHO):
            self._slowly(message)
        elif code == NO_LIST:
            self._plain.told(message, time.monotonic())
        elif code == Notify.STORE:
            with contextlib.suppress(OSError):  # an inode it has forgotten
                os.write(self._fuse_fd, message)
        elif code == DONE and self._ahead:
            self._ahead.done(message)
        elif code == CREDIT and self._ahead:
            self._ahead.told(message, time.monotonic())
        elif code == FORETOLD:
            self._foretold.told(message, time.monotonic())
        elif code == ROSTER:
            self._rosters.told(message, time.monotonic())
        elif code == AMENDMENT:
            self._rosters.amended(message)
        elif code == Notify.INVAL_INODE and len(message) == _ABOUT_INODE.size:
            node_id, offset, _ = _ABOUT_INODE.unpack(message)
            self._plain.forget(node_id)
            self._foretold.forget(node_id)
            self._rosters.forget(node_id)
            if offset >= 0:
                self._slowly(message)
                self._behind = True
                return
            with contextlib.suppress(OSError):  # an inode it has forgotten
                os.write(self._fuse_fd, message)

    def _reply(self, unique: int, message: memoryview) -> None:
        if unique not in self._due:  # it may be another line's
            self.refused += 1
            return
        self.replies += 1
        self._due.remove(unique)
        if self._behind:  # it is true only once the kernel has dropped the pages
            self._behind = False
            self._slowly(message)
        else:
            self._write(message)

    def _write(self, reply: bytes | memoryview) -> None:
        try:
            os.write(self._fuse_fd, reply)
        except OSError as error:
            if error.errno in _FUSE_GONE:
                raise Ended(PumpReason.UNMOUNTED) from error
            # ENOENT: the caller was killed in the meantime. Anything else leaves that one caller waiting.
            if error.errno != errno.ENOENT:
                self.refused += 1
