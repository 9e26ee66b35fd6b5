"""Write-behind: the proxy acknowledges writes before home has carried them out.

Otherwise each write would wait for a round trip, and the two nodes would take turns instead of working at the same
time. Home grants a short-lived credit of bytes when a file is opened and with its reply to a write. Whatever the
program does next reaches home after its writes: this connection is ordered, and the shim holds its messages until the
writes are done (`Order`). If a write fails nevertheless, home gives the job up (see server/undo/failed_writes).

Below /mfs there is no shim to keep that order. A write reaches the other node shortly, and certainly by fsync or close.
As on NFS, the file's next write, fsync or close reports a failure.
"""

import os
import struct
from typing import Final

from migrated.mfs.protocol.extensions import Extension
from migrated.mfs.protocol.fuse_constants import WRITE_CACHE
from migrated.mfs.protocol.fuse_structs import WRITE_IN, WRITE_OUT
from migrated.mfs.protocol.fuse_wire import HEADER_BYTES, REPLY_HEADER_BYTES, notification, reply
from migrated.mfs.protocol.sequence import Counts
from migrated.mfs.protocol.whole_writes import WHOLE_BYTES

LATE_S, LATE_BYTES = 1.0, 256 << 10
LATE_WRITE_S: Final = 0.02
"""How long a write may wait for the next request, unless it is a compilation's.  A SIGKILL drops it meanwhile."""
ANSWERED: Final = 1 << 31
"""Write flag: the proxy has already replied."""
CREDIT_LIFETIME_S: Final = 0.25
MAX_MERGED_BYTES: Final = 128 << 10
"""Consecutive writes are merged up to this size."""
MAX_IN_FLIGHT_BYTES: Final = 1 << 20
"""Limit on acknowledged bytes that home has yet to write, since the shim's messages wait for them."""
_LARGE_OFFSET: Final = 1 << 40
"""From here on a write may exceed the largest file of its file system."""
_WAITS_FOR_DISK: Final = os.O_SYNC | os.O_DSYNC | os.O_DIRECT
_SIZE_AT: Final = HEADER_BYTES + 16
_FLAGS_AT: Final = HEADER_BYTES + 20
_DATA_AT: Final = HEADER_BYTES + WRITE_IN.size
_SIZE: Final = struct.Struct("=I")
CREDIT_BODY: Final = struct.Struct("=QQ")
_DONE: Final = struct.Struct("=Q")


def done(size: int) -> bytes:
    """Build the message that `size` bytes have been written in total."""
    return notification(Extension.DONE, _DONE.pack(size))


class WriteBehind:
    """The proxy's side of write-behind. `now` is in monotonic seconds."""

    def __init__(self, order: Counts) -> None:
        self._order = order
        self._credits: dict[int, tuple[int, float]] = {}
        self.credit_lifetime_s = CREDIT_LIFETIME_S
        self._last_at = 0
        self._next: tuple[int, ...] = ()
        """The handle, offset, flags and owner that a write needs to be merged with the previous one."""

    @property
    def is_behind(self) -> bool:
        """Whether home has yet to carry out some acknowledged writes."""
        return self._order.behind > 0

    def record(self, message: memoryview, now: float) -> None:
        """Store a CREDIT message: how many bytes of writes to one open file the proxy may acknowledge itself."""
        if len(message) != REPLY_HEADER_BYTES + CREDIT_BODY.size:
            return
        handle, size = CREDIT_BODY.unpack(message[REPLY_HEADER_BYTES:])
        self._credits.pop(handle, None)
        self._credits[handle] = size, now + self.credit_lifetime_s
        while next(iter(self._credits.values()))[1] <= now:  # the oldest is the first
            del self._credits[next(iter(self._credits))]

    def done(self, message: memoryview) -> None:
        """Apply a DONE message."""
        if len(message) == REPLY_HEADER_BYTES + _DONE.size:
            self._order.is_done(*_DONE.unpack(message[REPLY_HEADER_BYTES:]))

    def answer(self, unique: int, request: memoryview, now: float) -> bytes:
        """The reply to a write that the credit covers, or empty if home must reply."""
        args = WRITE_IN.unpack(request, HEADER_BYTES)
        left, until_s = self._credits.get(args.fh, (0, 0.0))
        if not left:
            return b""
        may_be_torn = args.flags & os.O_APPEND and left > WHOLE_BYTES  # home has granted it without that flag
        if now >= until_s or args.size > left or may_be_torn:
            del self._credits[args.fh]
            return b""
        if args.write_flags & WRITE_CACHE or args.flags & _WAITS_FOR_DISK or args.offset >= _LARGE_OFFSET:
            return b""
        if self._order.behind > MAX_IN_FLIGHT_BYTES:
            return b""
        self._credits[args.fh] = left - args.size, until_s
        self._order.begins(args.size)
        return reply(unique, WRITE_OUT.pack(args.size))

    def amends(self, out: memoryview, request: memoryview) -> bool:
        """Put this write's data into the last queued write, if it lies within that. Returns whether it does."""
        handle, offset, size, *how = WRITE_IN.unpack(request, HEADER_BYTES)
        if not self._next or (handle, *how) != (self._next[0], *self._next[2:]) or how[-1] & os.O_APPEND:
            return False
        first = WRITE_IN.unpack(out, self._last_at + HEADER_BYTES).offset
        if not first <= offset <= self._next[1] - size:
            return False
        at = self._last_at + _DATA_AT + offset - first
        out[at : at + size] = request[_DATA_AT:]
        return True

    def append(self, out: memoryview, start: int, end: int) -> int:
        """Queue the write at `out[start:end]`, merged with the previous one if possible.

        Returns the queue's new end.
        """
        handle, offset, size, write_flags, owner, flags = WRITE_IN.unpack(out, start + HEADER_BYTES)
        follows = self._next == (handle, offset, write_flags, owner, flags)
        self._next = handle, offset + size, write_flags, owner, flags
        joined = start - self._last_at - _DATA_AT + size
        if follows and joined <= MAX_MERGED_BYTES:
            _SIZE.pack_into(out, self._last_at, _DATA_AT + joined)
            _SIZE.pack_into(out, self._last_at + _SIZE_AT, joined)
            out[start : start + size] = out[start + _DATA_AT : end]
            return start + size
        _SIZE.pack_into(out, start + _FLAGS_AT, write_flags | ANSWERED)
        self._last_at = start
        return end

    def sent(self) -> None:
        """Stop merging into the last write, because it is being sent or another request follows it."""
        self._next = ()
