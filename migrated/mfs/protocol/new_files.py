"""Lets the proxy answer reads of a file that has just been created, while it still holds all writes to it. Pure.

An assembler or linker reads back what it has written, and before each such read the kernel asks for the file's size.
Until the first write is sent, home reports any change to the file, so a copy on the host is exact. A stat(2) always
goes to home, which alone knows the times. `now` is in monotonic seconds.
"""

import math
import os
from typing import Final, NamedTuple

from migrated.mfs.protocol.fuse_constants import GETATTR_FH, Opcode
from migrated.mfs.protocol.fuse_structs import (
    ATTR,
    ATTR_HEAD,
    CREATE_IN,
    ENTRY_HEAD,
    GETATTR_IN,
    OPEN_OUT,
    READ_IN,
    WRITE_IN,
    WRITE_OUT,
    Attr,
)
from migrated.mfs.protocol.fuse_wire import ENTRY_BYTES, HEADER_BYTES, REPLY_HEADER_BYTES, reply

MAX_FILES, MAX_FILE_BYTES = 16, 1 << 20
_KEPT_S: Final = 0.5
"""Less than the time for which home reports changes to a file that it has created."""


class _Copy(NamedTuple):
    attributes: Attr
    contents: bytearray
    until_s: float
    handle: int


class NewFiles:
    """The copies of one connection. The methods take whole messages."""

    _kept_s = _KEPT_S

    def __init__(self) -> None:
        self._creating: set[int] = set()
        self._copies: dict[int, _Copy] = {}

    def __bool__(self) -> bool:
        return bool(self._creating or self._copies)

    def forwarded(self, opcode: int, unique: int, node_id: int, request: memoryview) -> None:
        """Record a request that home is to answer."""
        if opcode == Opcode.CREATE:
            if CREATE_IN.unpack(request, HEADER_BYTES).flags & (os.O_ACCMODE | os.O_APPEND) == os.O_RDWR:
                self._creating.add(unique)
        elif opcode == Opcode.COPY_FILE_RANGE:  # its node is the source
            self._copies.clear()
        elif opcode != Opcode.GETXATTR:
            self.forget(node_id)

    def replied(self, unique: int, message: memoryview, now: float) -> None:
        """Begin a copy if this is the reply to the creation of an empty file for reading and writing."""
        if unique not in self._creating:
            return
        self._creating.remove(unique)
        if len(self._copies) >= MAX_FILES:
            self.forget(next(iter(self._copies)))
        if len(message) >= REPLY_HEADER_BYTES + ENTRY_BYTES + OPEN_OUT.size:
            handle = OPEN_OUT.unpack(message, REPLY_HEADER_BYTES + ENTRY_BYTES).fh
            attributes = ATTR.unpack(message, REPLY_HEADER_BYTES + ENTRY_HEAD.size)
            head = ENTRY_HEAD.unpack(message, REPLY_HEADER_BYTES)
            if not attributes.size and head.attr_valid:  # home reports no change of a file that may not be cached
                self._copies[head.nodeid] = _Copy(attributes, bytearray(), now + self._kept_s, handle)

    def acknowledged(self, node_id: int, write: memoryview) -> None:
        """Apply a write-behind write."""
        if (copy := self._copies.get(node_id)) is None:
            return
        args, contents = WRITE_IN.unpack(write, HEADER_BYTES), copy.contents
        if args.offset + args.size > MAX_FILE_BYTES or args.flags & os.O_APPEND:
            self.forget(node_id)
            return
        contents += bytes(max(0, args.offset - len(contents)))
        contents[args.offset : args.offset + args.size] = write[HEADER_BYTES + WRITE_IN.size :]

    def answer(self, opcode: int, unique: int, node_id: int, request: memoryview, now: float) -> bytes:
        """The reply to a kernel request, or empty if it must go to home."""
        copy = self._copies.get(node_id)
        if copy is None or now >= copy.until_s:
            return b""
        if opcode == Opcode.GETATTR and GETATTR_IN.unpack(request, HEADER_BYTES).flags & GETATTR_FH:
            return reply(unique, ATTR_HEAD.pack(0, 0) + ATTR.pack(*copy.attributes._replace(size=len(copy.contents))))
        if opcode == Opcode.READ:
            args = READ_IN.unpack(request, HEADER_BYTES)
            return reply(unique, copy.contents[args.offset : args.offset + args.size])
        return b""

    def sent(self, now: float) -> None:
        """Drop the copies whose writes are leaving for home, and those that have expired."""
        self._copies = {node: copy for node, copy in self._copies.items() if not copy.contents and now < copy.until_s}

    def forget(self, node_id: int) -> None:
        """Drop the copy of this file, if it has one."""
        self._copies.pop(node_id, None)


class CompilerOutputs(NewFiles):
    """A compiler reads no file that others write meanwhile.  So a copy lasts, but serves only its creator's handle."""

    _kept_s = math.inf

    def __init__(self) -> None:
        super().__init__()
        self._writing: dict[int, tuple[int, bytes]] = {}
        """By request: the node of a write that home is to answer, and the reply that confirms the copy."""

    def forwarded(self, opcode: int, unique: int, node_id: int, request: memoryview) -> None:
        if opcode == Opcode.WRITE and node_id in self._copies:
            self.acknowledged(node_id, request)
            self._writing[unique] = node_id, reply(unique, WRITE_OUT.pack(WRITE_IN.unpack(request, HEADER_BYTES).size))
        elif opcode not in (Opcode.GETATTR, Opcode.STATX):
            super().forwarded(opcode, unique, node_id, request)

    def replied(self, unique: int, message: memoryview, now: float) -> None:
        if (writing := self._writing.pop(unique, None)) is not None and writing[1] != message:
            self.forget(writing[0])
        super().replied(unique, message, now)

    def answer(self, opcode: int, unique: int, node_id: int, request: memoryview, now: float) -> bytes:
        if (copy := self._copies.get(node_id)) is None or opcode not in (Opcode.GETATTR, Opcode.READ):
            return b""
        args = (READ_IN if opcode == Opcode.READ else GETATTR_IN).unpack(request, HEADER_BYTES)
        return super().answer(opcode, unique, node_id, request, now) if args.fh == copy.handle else b""
