"""Sends a compiler jail the replies for which its kernel is about to ask.  A round trip costs home several lookups.

* The hosts of a build read the same programs and headers, so each gets the names that the others have looked up.  Those
  of the system come with its next lookup, and the others with its next lookup of or in their directory.
* A file that is sent with its lookup is followed by the names that it includes in quotes.
* The kernel needs a directory's attributes for each path through it, and the outputs of all hosts keep invalidating
  them.  So they follow the invalidation.

The server carries out the usual operation, and from then on treats the reply as cached by the kernel.  Consistency and
the undo logs therefore need no rule of their own.  Only what gets a lease is pushed.
"""

import contextlib
import os
import re
import stat
import time
from collections import deque
from itertools import filterfalse
from typing import Final

from migrated.mfs.protocol.extensions import Extension
from migrated.mfs.protocol.fuse_constants import Opcode
from migrated.mfs.protocol.fuse_structs import ENTRY_HEAD, GETATTR_IN, Header
from migrated.mfs.protocol.fuse_wire import invalidate_attributes
from migrated.mfs.protocol.inode import Inode, Key
from migrated.mfs.protocol.no_opens import about_node
from migrated.mfs.server.session import FuseOperation, ServerSession
from migrated.mfs.server.standing.compiler_caching import CompilerCaching
from migrated.mfs.server.standing.leases import StandingLeases
from migrated.mfs.server.standing.lookup_journal import RECORDS, JournaledName, LookupJournal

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
        leases: StandingLeases,
        caching: CompilerCaching,
        look_up: FuseOperation,
        describe: FuseOperation,
    ) -> None:
        self._session, self._leases, self._caching = session, leases, caching
        self._look_up, self._describe = look_up, describe
        self._journal, caching.on_contents = session.lookups or LookupJournal(), self._expect_includes
        self._asked: JournaledName | None = None
        self._due: deque[tuple[Key, bytes]] = deque(maxlen=RECORDS)
        self._waiting: dict[Key, set[bytes]] = {}
        """By directory: the names that are due when the host uses it."""
        self._visited: list[Key] = []
        self._busy: deque[int] = deque(maxlen=_BUSY_DIRECTORIES)
        """The last directories whose attributes the kernel has had to ask for."""
        self._changed: set[int] = set()

    def looked_up(self, directory: int, name: bytes, entry: bytes) -> None:
        """The kernel has asked for this name, and gets this reply."""
        nodes, head = self._session.nodes, ENTRY_HEAD.unpack(entry)
        if (parent := nodes.known(directory)) is None or parent.fd < 0:
            return
        self._visited += (node.key for node in (parent, nodes.known(head.nodeid)) if node is not None)
        if head.entry_valid > 1:
            with contextlib.suppress(OSError):  # its path is too long
                is_system = _SYSTEM.match(os.readlink(b"%d" % parent.fd) + b"/") is not None
                if is_system or _HEADER_OR_DIRECTORY.fullmatch(name):
                    self._journal.add(record := JournaledName(parent.key, name, is_system))
                    self._asked = record if is_system else None

    def _expect_includes(self, file: Inode, contents: bytes) -> None:
        if file.parent is not None:
            self._due.extendleft((file.parent.key, name) for name in _INCLUDE.findall(contents))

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
                attributes = self._describe(self._session, *request)
                messages += self._framed(Extension.PUSHED_ATTRIBUTES, directory, attributes)
        return messages

    def _read_journal(self) -> None:
        records, asked, self._asked = list(self._journal.take()), self._asked, None
        if len(records) < _LEVEL_NAMES and asked is not None and records.count(asked) > 1:
            time.sleep(_LEVEL_WAIT_S)
            records += self._journal.take()
        if len(self._waiting) > RECORDS:
            self._waiting.clear()
        for record in records:
            if record.is_system:
                self._due.append((record.directory, record.name))
            else:
                self._waiting.setdefault(record.directory, set()).add(record.name)

    def _entries(self) -> bytes:
        self._read_journal()
        while self._visited:
            key = self._visited.pop()
            self._due.extendleft((key, name) for name in self._waiting.pop(key, ()))
        messages: list[bytes] = []
        size = 0
        while self._due and len(messages) < _NAMES_MAX and size < _BYTES_MAX:
            key, name = self._due.popleft()
            if (directory := self._session.nodes.with_key(key)) is None:
                self._waiting.setdefault(key, set()).add(name)
            elif self._leases.node_at((directory.id, name)) is None:
                with contextlib.suppress(OSError, ValueError):  # the kernel's own lookup will get the error
                    if message := self._entry(directory, name):
                        messages.append(message)
                        size += len(message)
        return b"".join(messages)

    def _entry(self, directory: Inode, name: bytes) -> bytes:
        session = self._session
        if b"/" in name or not self._is_new_and_stable(directory, name):
            return b""
        entry = self._look_up(session, _header(Opcode.LOOKUP, directory.id), memoryview(name + b"\0"))
        if (head := ENTRY_HEAD.unpack(entry)).entry_valid <= 1:
            session.nodes.forget(head.nodeid, 1)
            self._caching.forget(head.nodeid)
            return b""
        return self._framed(Extension.PUSHED_ENTRY, directory.id, name + b"\0" + entry)

    def _is_new_and_stable(self, directory: Inode, name: bytes) -> bool:
        """A lookup opens the file, which would cost a job that is writing it on another host its recovery point."""
        nodes = self._session.nodes
        try:
            status = os.stat(name, dir_fd=nodes.get(directory.id).fd, follow_symlinks=False)
        except FileNotFoundError:
            return True
        kind = stat.S_IFMT(status.st_mode)
        return not nodes.knows(status) and (
            kind in _KINDS or (kind == stat.S_IFREG and self._leases.shows_changes(status))
        )

    def _framed(self, code: int, node_id: int, rest: bytes) -> bytes:
        session = self._session
        messages = b"".join((session.ahead, about_node(code, node_id, rest), session.after_reply))
        session.ahead.clear()
        session.after_reply.clear()
        return messages


def _header(opcode: int, node_id: int) -> Header:
    """As the standing shim's, which belongs to no job."""
    return Header(0, opcode, 0, node_id, 0, 0, 0, 0)
