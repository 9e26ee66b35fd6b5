"""The FUSE proxy's mode for a compiler jail (see mfs/protocol/no_opens.py).

A lookup can bring the file's contents, which go into the page cache at the first open, or else answer the first READ.
Each READ makes the kernel ask for the access time again, so the proxy also repeats a file's attributes while their
lease lasts.  Home sends some replies before the kernel asks (see mfs/server/standing/pushes.py).

`now` is in monotonic seconds.
"""

import stat
from typing import Final, NamedTuple

from migrated.mfs.client.held_requests import HeldRequests
from migrated.mfs.client.job_numbers import JobNumbers
from migrated.mfs.client.order_gate import OrderGate
from migrated.mfs.client.proxy_modes import ProxyMode
from migrated.mfs.client.pushed_replies import PushedReplies, slots_of
from migrated.mfs.protocol.extensions import Extension
from migrated.mfs.protocol.fuse_constants import Notify, Opcode
from migrated.mfs.protocol.fuse_structs import ATTR, ATTR_HEAD, ENTRY_HEAD, HEADER, READ_IN, REPLY_HEADER
from migrated.mfs.protocol.fuse_wire import (
    HEADER_BYTES,
    REPLY_HEADER_BYTES,
    changes_something,
    invalidate_pages,
    invalidated_name,
    name_at,
    reply,
    store_pages,
)
from migrated.mfs.protocol.new_files import CompilerOutputs
from migrated.mfs.protocol.no_opens import HANDLE, NEEDS_HOME, parse_about_node, writing_handle
from migrated.mfs.protocol.open_leases import open_report
from migrated.mfs.protocol.write_behind import LATE_S

_FOR_ATTRIBUTES: Final = frozenset({Opcode.LOOKUP, Opcode.GETATTR, Opcode.STATX})
_ENDS_CONTENTS: Final = frozenset({Opcode.WRITE, Opcode.FALLOCATE, Opcode.SETATTR, Opcode.FORGET})
_ACCESS_ACL: Final = b"system.posix_acl_access\0"
_FILES_MAX: Final = 1 << 14
_UNREAD_BYTES_MAX: Final = 4 << 20
"""The oldest contents beyond this are dropped, and the kernel reads them from home."""


class _Asking(NamedTuple):
    """A request for attributes, or one that changes something.  `slots`: the names that it is about."""

    opcode: int
    node_id: int
    thread: int
    slots: list[tuple[int, bytes]]


class CompilerMode(ProxyMode):
    """The kernel's only FLUSH goes to home, which answers that no more are to come."""

    may_be_late = numbers_jobs = True
    late_write_s = LATE_S  # the output of a compilation that is killed is of no use

    def __init__(self, jobs: JobNumbers, held: HeldRequests, gate: OrderGate) -> None:
        super().__init__()
        self._jobs, self._held, self._gate = jobs, held, gate
        self._pushed, self._outputs = PushedReplies(), CompilerOutputs()
        self._asking: dict[int, _Asking] = {}
        self._attributes: dict[int, tuple[float, bytes]] = {}
        self._contents: dict[int, bytes] = {}
        self._unread_bytes = 0
        self._announced = 0, b""
        """The node and the contents of the next reply."""
        self._has_read_contents = False

    def answer(self, opcode: int, unique: int, node_id: int, request: memoryview, now: float) -> bytes:
        if opcode == Opcode.LOOKUP:
            entry = self._pushed.take_entry((node_id, name_at(request, HEADER_BYTES)[0]), now)
            return entry and reply(unique, entry)
        if answer := self._outputs.answer(opcode, unique, node_id, request, now):
            return answer
        until_s, attributes = self._attributes.get(node_id) or self._pushed.directories.get(node_id, (now, b""))
        if until_s < now + 1:
            return b""
        if opcode == Opcode.GETATTR:
            return reply(unique, ATTR_HEAD.pack(int(until_s - now), 0) + attributes)
        if opcode not in (Opcode.READ, Opcode.READLINK) or (contents := self._contents.get(node_id)) is None:
            return b""
        self._drop_contents(node_id)
        if opcode == Opcode.READLINK:
            return reply(unique, contents)
        self._has_read_contents, args = True, READ_IN.unpack(request, HEADER_BYTES)
        return reply(unique, contents[args.offset : args.offset + args.size])

    def answered(self, opcode: int, node_id: int, request: memoryview, now: float) -> tuple[bytes, bytes]:
        """Home is told when the kernel gets contents that came with a lookup."""
        pages = self._take_pages(node_id, request, now) if opcode == Opcode.GETXATTR else b""
        is_read, self._has_read_contents = self._has_read_contents or bool(pages), False
        return pages, open_report(node_id, 0) if is_read else b""

    def _take_pages(self, node_id: int, getxattr: memoryview, now: float) -> bytes:
        """The message that stores the file's contents, if they can be stored now; otherwise empty.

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

    def complete(self, opcode: int, unique: int, node_id: int, request: memoryview) -> None:
        """Any request can be the only sign that a job uses a file, so all say which job."""
        if opcode in _ENDS_CONTENTS:
            self._forget(node_id)
        if opcode == Opcode.WRITE:
            if HANDLE.unpack_from(request, HEADER_BYTES) == (0,):
                HANDLE.pack_into(request, HEADER_BYTES, writing_handle(node_id, self._jobs.job_of(request)))
        elif opcode in _FOR_ATTRIBUTES or changes_something(opcode, request[HEADER_BYTES:]):
            slots = slots_of(opcode, node_id, request[HEADER_BYTES:])
            self._asking[unique] = _Asking(opcode, node_id, HEADER.unpack(request).pid, slots)
        self._jobs.number(opcode, request, is_needed=opcode in _FOR_ATTRIBUTES or opcode == Opcode.READ)

    def acknowledged(self, node_id: int, write: memoryview) -> None:
        self._outputs.acknowledged(node_id, write)

    def forwarded(self, opcode: int, unique: int, node_id: int, request: memoryview) -> None:
        self._outputs.forwarded(opcode, unique, node_id, request)

    def has_unused(self) -> bool:
        return self._pushed.has_unused()

    def give_back(self) -> bytes:
        return self._pushed.give_back()

    def takes_reply(self, unique: int, message: memoryview, now: float) -> bool:
        self._outputs.replied(unique, message, now)
        if (asking := self._asking.pop(unique, None)) is None:
            return False
        for slot in asking.slots:  # home may have pushed the name while this request was on its way
            self._pushed.drop_name(slot)
        if asking.opcode not in _FOR_ATTRIBUTES:  # home sends no invalidation for a job's own change
            self._pushed.directories.clear()
            return False
        error = -REPLY_HEADER.unpack(message).error
        if error == NEEDS_HOME and asking.opcode != Opcode.LOOKUP:
            self._held.hold(unique, asking.thread, b"use a FIFO, or a program on a noexec mount")
            return True
        is_queued = self._gate.queues_attributes(message)
        if not error:
            body = bytes(message[REPLY_HEADER_BYTES:])
            self._record(asking.opcode, asking.node_id, body, now, may_keep=not is_queued)
        return is_queued

    def notified(self, code: int, message: memoryview, now: float) -> None:
        if code == Notify.INVAL_ENTRY:
            self._pushed.drop_name(invalidated_name(message))
        elif code == Extension.CONTENTS:
            self._announced = parse_about_node(message)
        elif code == Extension.DROP_PAGES:
            self._forget(node_id := parse_about_node(message)[0])
            self._gate.drop_compilers_pages(memoryview(invalidate_pages(node_id)))
        elif code == Extension.PUSHED_ENTRY:
            directory, rest = parse_about_node(message)
            name, _, entry = rest.partition(b"\0")
            self._record(Opcode.LOOKUP, directory, entry, now, may_keep=True)
            self._pushed.add_entry((directory, name), entry, now)
        elif code == Extension.PUSHED_ATTRIBUTES:
            directory, body = parse_about_node(message)
            self._pushed.directories[directory] = now + ATTR_HEAD.unpack(body).attr_valid, body[ATTR_HEAD.size :]

    def invalidated(self, node_id: int) -> None:
        self._forget(node_id)

    def _forget(self, node_id: int) -> None:
        self._pushed.drop_node(node_id)
        self._attributes.pop(node_id, None)
        self._drop_contents(node_id)

    def _record(self, opcode: int, node_id: int, body: bytes, now: float, *, may_keep: bool) -> None:
        (announced, contents), self._announced = self._announced, (0, b"")
        if opcode == Opcode.LOOKUP:
            head = ENTRY_HEAD.unpack(body)
            node_id, valid_s = head.nodeid, min(head.entry_valid, head.attr_valid)
        else:
            valid_s = ATTR_HEAD.unpack(body).attr_valid
        attributes = body[-ATTR.size :]
        if announced != node_id:  # they may have been pushed just before
            is_same = self._attributes.get(node_id, (now, b""))[1] == attributes
            contents = self._contents.get(node_id, b"") if is_same else b""
        self._forget(node_id)
        if not may_keep or opcode == Opcode.STATX:
            return
        if stat.S_IFMT(ATTR.unpack(attributes).mode) not in (stat.S_IFREG, stat.S_IFLNK):
            return
        if len(self._attributes) >= _FILES_MAX:
            self._forget(next(iter(self._attributes)))
        self._attributes[node_id] = now + valid_s, attributes
        if contents:
            self._contents[node_id] = contents
            self._unread_bytes += len(contents)
            while self._unread_bytes > _UNREAD_BYTES_MAX:
                self._drop_contents(next(iter(self._contents)))

    def _drop_contents(self, node_id: int) -> None:
        self._unread_bytes -= len(self._contents.pop(node_id, b""))
