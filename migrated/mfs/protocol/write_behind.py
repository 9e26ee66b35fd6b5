"""Small writes that the guest's end answers before home has carried them out.

A program that writes 4 KiB at a time would wait for a round trip each time.  So home says, when a file is opened and
with the answer to a write, how much more of it there is room for, and for a moment such writes are answered at once and
sent on.  Nobody can tell: what the program does next reaches home behind its writes, by this connection, which is in
order, or by the shim, which waits until they are done (`Order`).  Should one fail against all expectation, the
file's next write, fsync or close tells of it, as with every disk that is written behind.

Below /mfs no shim keeps order: there a write is on the other node in a moment, and for sure after fsync or close.
"""

from __future__ import annotations

import os
import struct
from typing import Final

from migrated.mfs.protocol.empty_xattrs import NO_LIST
from migrated.mfs.protocol.fuse_constants import WRITE_CACHE
from migrated.mfs.protocol.fuse_structs import WRITE_IN, WRITE_OUT
from migrated.mfs.protocol.fuse_wire import HEADER_BYTES, REPLY_HEADER_BYTES, notification, reply
from migrated.mfs.protocol.sequence import Counts

CREDIT: Final = NO_LIST << 2
"""Code of the message that a file may be written ahead, which is not for the kernel."""
DONE: Final = NO_LIST << 3
"""Code of the message how many bytes of such writes were carried out since the beginning."""
ANSWERED: Final = 1 << 31
"""Among the flags of a write: nobody waits for an answer."""
GOOD_FOR_S: Final = 0.25
SMALL_BYTES: Final = 32 << 10
JOINED_BYTES: Final = 128 << 10
"""Writes that follow each other become one of at most this size."""
UNDER_WAY_BYTES: Final = 1 << 20
"""Home may be so much behind: what the shim has to say waits for it."""
SOON_S: Final = 0.0002
_WAITS_FOR_DISK: Final = os.O_SYNC | os.O_DSYNC | os.O_DIRECT
_SIZE_AT: Final = HEADER_BYTES + 16
_FLAGS_AT: Final = HEADER_BYTES + 20
_DATA_AT: Final = HEADER_BYTES + WRITE_IN.size
_SIZE: Final = struct.Struct("=I")
CREDIT_BODY: Final = struct.Struct("=QQ")
_DONE: Final = struct.Struct("=Q")


def done(size: int) -> bytes:
    """The message that so many bytes were carried out."""
    return notification(DONE, _DONE.pack(size))


class WrittenAhead:
    """The pump's side.  `now`: monotonic seconds."""

    def __init__(self, order: Counts) -> None:
        self._order = order
        self._credits: dict[int, tuple[int, float]] = {}
        self._answered_s = 0.0
        self._last_at = 0
        self._next: tuple[int, ...] = ()
        """What a write must be like to go on with the last one."""
        self.more_soon = False
        """Whether writes come so fast that it is better to wait for the next before they are sent."""

    @property
    def is_behind(self) -> bool:
        """Home has not carried out everything yet."""
        return self._order.behind > 0

    def told(self, message: memoryview, now: float) -> None:
        """Take in a credit."""
        handle, size = CREDIT_BODY.unpack(message[REPLY_HEADER_BYTES:])
        self._answered_s = now  # who writes as soon as he has opened closes as soon, mostly
        self._credits.pop(handle, None)
        self._credits[handle] = size, now + GOOD_FOR_S
        while next(iter(self._credits.values()))[1] <= now:  # the oldest is the first
            del self._credits[next(iter(self._credits))]

    def done(self, message: memoryview) -> None:
        """Home has carried out more."""
        (size,) = _DONE.unpack(message[REPLY_HEADER_BYTES:])
        self._order.is_done(size)

    def answer(self, unique: int, request: memoryview, now: float) -> bytes:
        """The reply to a write, which is marked as answered; empty when home must answer."""
        wish = WRITE_IN.unpack(request, HEADER_BYTES)
        left, until_s = self._credits.get(wish.fh, (0, 0.0))
        if not left:
            return b""
        if now >= until_s or wish.size > left:
            del self._credits[wish.fh]
            return b""
        if wish.size > SMALL_BYTES or wish.write_flags & WRITE_CACHE or wish.flags & _WAITS_FOR_DISK:
            return b""
        if self._order.behind > UNDER_WAY_BYTES:
            return b""
        self._credits[wish.fh] = left - wish.size, until_s
        self.more_soon = now - self._answered_s < SOON_S
        self._answered_s = now
        self._order.begins(wish.size)
        return reply(unique, WRITE_OUT.pack(wish.size))

    def append(self, out: memoryview, start: int, end: int) -> int:
        """Put the write that was read to `start` behind those to be sent, if it can be made part of the last of them;
        where they end now.
        """
        handle, offset, size, write_flags, owner, flags = WRITE_IN.unpack(out, start + HEADER_BYTES)
        follows = self._next == (handle, offset, write_flags, owner, flags)
        self._next = handle, offset + size, write_flags, owner, flags
        joined = start - self._last_at - _DATA_AT + size
        if follows and joined <= JOINED_BYTES:
            _SIZE.pack_into(out, self._last_at, _DATA_AT + joined)
            _SIZE.pack_into(out, self._last_at + _SIZE_AT, joined)
            out[start : start + size] = out[start + _DATA_AT : end]
            return start + size
        _SIZE.pack_into(out, start + _FLAGS_AT, write_flags | ANSWERED)
        self._last_at = start
        return end

    def sent(self) -> None:
        """Nothing can be joined to what is on its way, or has something else behind it."""
        self._next = ()
