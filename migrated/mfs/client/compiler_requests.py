"""The FUSE proxy's part of a compiler jail's connection (see mfs/protocol/no_opens.py).

A lookup can bring the file's contents, which go into the page cache at the first open, or else answer the first READ.
Each READ makes the kernel ask for the access time again, so the proxy also repeats a file's attributes while their
lease lasts.  `now` is in monotonic seconds.
"""

from __future__ import annotations

import stat
from typing import Final, NamedTuple, Protocol

from migrated.mfs.client.held_requests import HeldRequests
from migrated.mfs.client.job_numbers import JobNumbers
from migrated.mfs.protocol.fuse_constants import Opcode
from migrated.mfs.protocol.fuse_structs import ATTR, ATTR_HEAD, ENTRY_HEAD, HEADER, READ_IN, REPLY_HEADER
from migrated.mfs.protocol.fuse_wire import HEADER_BYTES, REPLY_HEADER_BYTES, invalidate_pages, reply, store_pages
from migrated.mfs.protocol.no_opens import CONTENTS, HANDLE, NEEDS_HOME, parse_about_node, writing_handle

_FOR_ATTRIBUTES: Final = frozenset({Opcode.LOOKUP, Opcode.GETATTR, Opcode.STATX})
_ACCESS_ACL: Final = b"system.posix_acl_access\0"
_FILES_MAX: Final = 1 << 14
_UNREAD_BYTES_MAX: Final = 4 << 20
"""The oldest contents beyond this are dropped, and the kernel reads them from home."""


class PageDropper(Protocol):
    """Writes messages to /dev/fuse in order, in a thread that never waits for a directory's lock."""

    @property
    def is_busy(self) -> bool:
        """Whether a message has yet to be written."""

    def tell(self, message: memoryview) -> None:
        """Queue a message."""


class _Asking(NamedTuple):
    opcode: int
    node_id: int
    thread: int


class CompilerRequests:
    """The methods take whole messages."""

    def __init__(self, jobs: JobNumbers, held: HeldRequests, dropper: PageDropper) -> None:
        self._jobs, self._held, self._dropper = jobs, held, dropper
        self._asking: dict[int, _Asking] = {}
        self._attributes: dict[int, tuple[float, bytes]] = {}
        self._contents: dict[int, bytes] = {}
        self._unread_bytes = 0
        self._announced = 0, b""
        """The node and the contents of the next reply."""

    def answer(self, opcode: int, unique: int, node_id: int, request: memoryview, now: float) -> bytes:
        """The reply to a kernel request, or empty if it must go to home."""
        until_s, attributes = self._attributes.get(node_id, (now, b""))
        if until_s < now + 1:
            return b""
        if opcode == Opcode.GETATTR:
            return reply(unique, ATTR_HEAD.pack(int(until_s - now), 0) + attributes)
        if opcode != Opcode.READ or (contents := self._contents.get(node_id)) is None:
            return b""
        args = READ_IN.unpack(request, HEADER_BYTES)
        self._drop_contents(node_id)
        return reply(unique, contents[args.offset : args.offset + args.size])

    def take_pages(self, node_id: int, getxattr: memoryview, now: float) -> bytes:
        """For a GETXATTR: the message that stores the file's contents, if they can be stored now; otherwise empty.

        Storing would wait for a pending READ, and so for the proxy.  But another user's file is not opened before the
        first request for its access control list is answered.
        """
        until_s, attributes = self._attributes.get(node_id, (now, b""))
        if until_s < now + 1 or node_id not in self._contents or not bytes(getxattr).endswith(_ACCESS_ACL):
            return b""
        if ATTR.unpack(attributes).uid == HEADER.unpack(getxattr).uid:
            return b""
        message = store_pages(node_id, self._contents[node_id])
        self._drop_contents(node_id)
        return message

    def forward(self, opcode: int, unique: int, node_id: int, request: memoryview) -> None:
        """Complete a request for home.  Any of them can be the only sign that a job uses a file, so all say which."""
        if opcode == Opcode.WRITE and HANDLE.unpack_from(request, HEADER_BYTES) == (0,):
            HANDLE.pack_into(request, HEADER_BYTES, writing_handle(node_id, self._jobs.job_of(request)))
        if opcode in _FOR_ATTRIBUTES:
            self._asking[unique] = _Asking(opcode, node_id, HEADER.unpack(request).pid)
        self._jobs.number(opcode, request, is_needed=opcode in _FOR_ATTRIBUTES or opcode == Opcode.READ)

    def takes_reply(self, unique: int, message: memoryview, now: float) -> bool:
        """See a reply from home.  Returns True if the caller must not pass it to the kernel."""
        if (asking := self._asking.pop(unique, None)) is None:
            return False
        error = -REPLY_HEADER.unpack(message).error
        if error == NEEDS_HOME and asking.opcode != Opcode.LOOKUP:
            self._held.hold(unique, asking.thread)
            return True
        is_queued = self._dropper.is_busy
        if not error:
            self._record(asking, message, now, may_keep=not is_queued)
        if is_queued:
            self._dropper.tell(message)
        return is_queued

    def notified(self, code: int, message: memoryview) -> None:
        """Apply a CONTENTS or DROP_PAGES message."""
        node_id, contents = parse_about_node(message)
        if code == CONTENTS:
            self._announced = node_id, contents
        else:
            self.forget(node_id)
            self._dropper.tell(memoryview(invalidate_pages(node_id)))

    def forget(self, node_id: int) -> None:
        """The file may have changed."""
        self._attributes.pop(node_id, None)
        self._drop_contents(node_id)

    def _record(self, asking: _Asking, message: memoryview, now: float, *, may_keep: bool) -> None:
        (announced, contents), self._announced = self._announced, (0, b"")
        if asking.opcode == Opcode.LOOKUP:
            head = ENTRY_HEAD.unpack(message, REPLY_HEADER_BYTES)
            node_id, valid_s = head.nodeid, min(head.entry_valid, head.attr_valid)
        else:
            node_id, valid_s = asking.node_id, ATTR_HEAD.unpack(message, REPLY_HEADER_BYTES).attr_valid
        self.forget(node_id)
        attributes = bytes(message[-ATTR.size :])
        if not may_keep or asking.opcode == Opcode.STATX or not stat.S_ISREG(ATTR.unpack(attributes).mode):
            return
        if len(self._attributes) >= _FILES_MAX:
            self.forget(next(iter(self._attributes)))
        self._attributes[node_id] = now + valid_s, attributes
        if announced == node_id:
            self._contents[node_id] = contents
            self._unread_bytes += len(contents)
            while self._unread_bytes > _UNREAD_BYTES_MAX:
                self._drop_contents(next(iter(self._contents)))

    def _drop_contents(self, node_id: int) -> None:
        self._unread_bytes -= len(self._contents.pop(node_id, b""))
