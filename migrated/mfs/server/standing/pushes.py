"""Sends a compiler jail the replies for which its kernel is about to ask.  A round trip costs home several lookups.

* The hosts of a build read the same programs and headers, so each gets the names that the others have looked up.  Those
  of the system come with its next lookup, and the others with its next lookup of or in their directory.
* A file that is sent with its lookup is followed by the names that it includes in quotes.
* The kernel needs a directory's attributes for each path through it, and the outputs of all hosts keep invalidating
  them.  So they follow the invalidation.

The usual operation is carried out once, and its messages go into the journal.  The server treats a pushed reply as
cached by the kernel, so consistency and the undo logs need no rule of their own.  Only what gets a lease is pushed.
"""

from __future__ import annotations

import contextlib
import os
import re
import stat
import time
from collections import deque
from itertools import filterfalse
from typing import Final

from migrated.mfs.protocol.fuse_constants import Opcode
from migrated.mfs.protocol.fuse_structs import ENTRY_HEAD, GETATTR_IN, Header
from migrated.mfs.protocol.fuse_wire import invalidate_attributes, name_at
from migrated.mfs.protocol.inode import Inode
from migrated.mfs.protocol.no_opens import CONTENTS, PUSHED_ATTRIBUTES, PUSHED_ENTRY, about_node
from migrated.mfs.server.attr_leases import MISSING, Slot
from migrated.mfs.server.lookup_prefetch import prefetch_target
from migrated.mfs.server.session import FuseOperation, ServerSession
from migrated.mfs.server.shared.journal import ENTRIES_MAX, JournalEntry
from migrated.mfs.server.shared.tables import SharedTables
from migrated.mfs.server.standing.compiler_caching import CompilerCaching

_HEADER_OR_DIRECTORY: Final = re.compile(rb"[^.]+|.+\.(h|hh|hpp|hxx|H|inc|inl|ipp|tcc|def)")
"""Outside the system, only these names are shared.  A source or an output concerns one host."""
_SYSTEM: Final = re.compile(rb"/(usr|etc)/(?!(.*/)?src/)")
_INCLUDE: Final = re.compile(rb'#[ \t]*include[ \t]*"([\w.+-]{1,100})"')
_LEVEL_NAMES, _LEVEL_WAIT_S = 16, 0.05
"""Hosts that start together ask for each system name in turn.  So one that is fewer names behind another waits."""
_NAMES_MAX, _BYTES_MAX = 128, 512 << 10
"""Of what follows one reply.  The rest follows the next lookup."""
_BUSY_DIRECTORIES: Final = 4
_KINDS: Final = (stat.S_IFDIR, stat.S_IFLNK)


class Pushes:
    """`look_up` and `describe` are the operations LOOKUP and GETATTR."""

    def __init__(
        self,
        session: ServerSession,
        tables: SharedTables,
        caching: CompilerCaching,
        look_up: FuseOperation,
        describe: FuseOperation,
    ) -> None:
        assert session.host is not None
        self._session, self._host, self._tables, self._caching = session, session.host, tables, caching
        self._look_up, self._describe = look_up, describe
        self._journal, self._position = tables.journal, 0
        self._contents: dict[int, bytes] = {}
        """Of the file that is being looked up."""
        caching.on_contents = lambda node, contents: self._contents.update({node.id: contents})
        self._is_behind = False
        """Whether the last lookup was of a system name that another host has just asked for."""
        self._due: deque[Slot] = deque(maxlen=ENTRIES_MAX)
        self._included: set[Slot] = set()
        """Those of them that are looked up if the journal lacks them."""
        self._waiting: dict[int, set[bytes]] = {}
        """By directory: the names that are due when the host uses it."""
        self._visited: list[int] = []
        self._busy: deque[int] = deque(maxlen=_BUSY_DIRECTORIES)
        """The last directories whose attributes the kernel has had to ask for."""
        self._changed: set[int] = set()

    def look_up(self, session: ServerSession, header: Header, body: memoryview) -> bytes:
        """The operation LOOKUP."""
        slot = header.nodeid, name_at(body)[0]
        entry = self._look_up_once(header, slot, body)
        self._visited += header.nodeid, ENTRY_HEAD.unpack(entry).nodeid
        return entry

    def _look_up_once(self, header: Header, slot: Slot, body: memoryview) -> bytes:
        """Carry out the usual operation, and journal its messages."""
        session, start = self._session, len(self._session.after_reply)
        self._contents.clear()
        entry = self._look_up(session, header, body)
        head, parent = ENTRY_HEAD.unpack(entry), session.nodes.known(slot[0])
        contents = self._contents.pop(head.nodeid, b"")
        includes = [(slot[0], name) for name in _INCLUDE.findall(contents)]
        self._expect(includes)
        if head.entry_valid <= 1 or (head.nodeid and head.attr_valid <= 1) or parent is None or parent.fd < 0:
            return entry
        self._tables.watch.distribute()
        if (earlier := self._journal.get(slot)) is not None:
            self._is_behind = earlier.is_system and self._host.number not in earlier.links
            earlier.links.add(self._host.number)
        elif (is_system := _is_system(parent)) or _HEADER_OR_DIRECTORY.fullmatch(slot[1]):
            messages = about_node(CONTENTS, head.nodeid, contents) if contents else b""
            messages += about_node(PUSHED_ENTRY, slot[0], slot[1] + b"\0" + entry) + session.after_reply[start:]
            node = session.nodes.known(head.nodeid)
            file = None if node is None else self._caching.copy_of(node)
            found = slot, head.nodeid or MISSING, head.entry_valid
            journaled = JournalEntry(*found, messages, is_system, file, includes, {self._host.number})
            self._journal.add(journaled, time.monotonic())
        return entry

    def _expect(self, includes: list[Slot]) -> None:
        self._due.extendleft(includes)
        self._included.update(includes)

    def described(self, directory: int) -> None:
        """The kernel has asked for the attributes of this directory."""
        if directory not in self._busy:
            self._busy.append(directory)

    def changes(self, directory: int) -> None:
        """A job makes or removes a name in this directory."""
        self._changed.add(directory)

    def after_replies(self) -> bytes:
        """The messages to send directly after the replies that have been made."""
        messages = self._attributes([one for one in self._busy if one in self._changed]) if self._changed else b""
        self._changed.clear()
        return messages + self._entries() if self._visited else messages

    def after_invalidations(self, invalidations: bytes | bytearray) -> bytes:
        """The messages to send directly after these."""
        return self._attributes([one for one in self._busy if invalidate_attributes(one) in invalidations])

    def _attributes(self, directories: list[int]) -> bytes:
        messages = b""
        for directory in filterfalse(self._caching.has_pages, directories):
            with contextlib.suppress(OSError):  # it is gone
                request = _header(Opcode.GETATTR, directory), memoryview(GETATTR_IN.pack(0, 0))
                messages += self._framed(PUSHED_ATTRIBUTES, directory, self._describe(self._session, *request))
        return messages

    def _read_journal(self) -> None:
        if self._is_behind and len(self._journal.after(self._position)) < _LEVEL_NAMES:
            self._session.pause(_LEVEL_WAIT_S)
        self._is_behind = False
        self._tables.watch.distribute()
        self._journal.drop_delivered({host.number for host in self._tables.watch.hosts}, time.monotonic())
        if len(self._waiting) > ENTRIES_MAX:
            self._waiting.clear()
        for entry in self._journal.after(self._position):
            self._position = entry.position
            if entry.is_system:
                self._due.append(entry.slot)
            else:
                self._waiting.setdefault(entry.slot[0], set()).add(entry.slot[1])

    def _entries(self) -> bytes:
        self._read_journal()
        while self._visited:
            directory = self._visited.pop()
            self._due.extendleft((directory, name) for name in self._waiting.pop(directory, ()))
        messages: list[bytes] = []
        size = 0
        while self._due and len(messages) < _NAMES_MAX and size < _BYTES_MAX:
            if (slot := self._due.popleft())[0] not in self._host.lookups:
                self._waiting.setdefault(slot[0], set()).add(slot[1])
                continue
            with contextlib.suppress(OSError, ValueError):  # the kernel's own lookup will get the error
                if message := self._entry(slot):
                    messages.append(message)
                    size += len(message)
        if not self._due:
            self._included.clear()
        return b"".join(messages)

    def _entry(self, slot: Slot) -> bytes:
        if (entry := self._journal.get(slot)) is not None:
            return self._from_journal(entry)
        if slot not in self._included or self._tables.leases.node_at(slot) == MISSING:
            return b""
        session, name = self._session, slot[1] + b"\0"
        if not self._is_new_and_stable(session.nodes.get(slot[0]), slot[1]):
            return b""
        reply = self._look_up_once(_header(Opcode.LOOKUP, slot[0]), slot, memoryview(name))
        if (head := ENTRY_HEAD.unpack(reply)).entry_valid <= 1:
            session.forget(head.nodeid, 1)
            return b""
        return self._framed(PUSHED_ENTRY, slot[0], name + reply)

    def _from_journal(self, entry: JournalEntry) -> bytes:
        """Record what the usual operation would have, and return its messages.  Empty if the host needs none."""
        session, host, node = self._session, self._host, self._session.nodes.known(entry.node_id)
        if host.number in entry.links or entry.node_id in host.lookups:
            return b""
        is_current = node is None or entry.file is None or self._caching.can_adopt(node, entry.file)
        if not (is_current and self._tables.leases.renew(entry.slot, entry.node_id, time.monotonic() + entry.lease_s)):
            self._journal.drop_name(entry.slot)
            return b""
        entry.links.add(host.number)
        if node is not None:
            if entry.file is not None:
                self._caching.adopt(node, entry.file)
            elif node.kind == stat.S_IFLNK:
                prefetch_target(session, node)
            if session.credits is not None:
                session.ahead += session.credits.withdrawal(node.key)
            node.refs += 1
            host.lookups[node.id] = 1
        self._expect(entry.includes)
        messages = bytes(session.ahead) + entry.messages
        session.ahead.clear()
        return messages

    def _is_new_and_stable(self, directory: Inode, name: bytes) -> bool:
        """A lookup opens the file, which would cost a job that is writing it on another host its recovery point."""
        try:
            status = os.stat(name, dir_fd=directory.fd, follow_symlinks=False)
        except FileNotFoundError:
            return True
        kind = stat.S_IFMT(status.st_mode)
        node = self._session.nodes.with_key((status.st_dev, status.st_ino))
        return (node is None or node.id not in self._host.lookups) and (
            kind in _KINDS or (kind == stat.S_IFREG and self._tables.leases.shows_changes(status))
        )

    def _framed(self, code: int, node_id: int, rest: bytes) -> bytes:
        session = self._session
        messages = b"".join((session.ahead, about_node(code, node_id, rest), session.after_reply))
        session.ahead.clear()
        session.after_reply.clear()
        return messages


def _is_system(directory: Inode) -> bool:
    try:
        return _SYSTEM.match(os.readlink(b"%d" % directory.fd) + b"/") is not None
    except OSError:  # its path is too long
        return False


def _header(opcode: int, node_id: int) -> Header:
    """As the standing shim's, which belongs to no job."""
    return Header(0, opcode, 0, node_id, 0, 0, 0, 0)
