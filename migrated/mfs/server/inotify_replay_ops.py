"""Requests that change nothing: with them a guest's node makes its kernel tell of what has happened at home.

Whoever watches by inotify hears of what the own kernel has done.  So the node does once more what home has done already
(see `teller`), as a user that nobody else is, and home says that it is done.  That was a while ago, and a name may lead
to another file by now, which the kernel must not take for removed or renamed.  So it is *phantoms* that are made,
removed and renamed: inodes that home invents, under names that the kernel is to believe for no time at all.
"""

from __future__ import annotations

import contextlib
import errno
from typing import Final

import msgspec

from migrated.mfs.protocol.fuse_constants import Opcode, OpenReply
from migrated.mfs.protocol.fuse_structs import GETXATTR_IN, OPEN_OUT, RENAME_IN, Header
from migrated.mfs.protocol.fuse_wire import changed_names, name_at, pack_attr_out, pack_entry
from migrated.mfs.server import ops_attributes
from migrated.mfs.server.inotify_log import Chronicle
from migrated.mfs.server.session import DIRECTORY, REGULAR, Operation, Session, checked_name

TELLER: Final = 0xFFFFFFE0
"""User id of such requests.  Their group id is that, and what of the following is wished."""
OF_DIRECTORY, UNREAL, ABSENT, IN_VAIN = 1, 2, 4, 8
"""A phantom is a directory; a name leads to a phantom even if it exists; to nothing; nothing is to be made there."""
ASKING: Final = "trusted."
"""A phantom's attributes `watch.NODE.IS_LATE`, `forget.NODE.0` and `fetch.0.UNREAD_BYTES` ask the chronicle."""
_PHANTOM: Final = 1 << 62
_FOR_LONG_S: Final = 1 << 20
_MTIME_S: Final = 4


class Retelling:
    """For one connection.  `operations` answer the requests of TELLER, as those of ops_*.py do the guest's."""

    def __init__(self, chronicle: Chronicle) -> None:
        self._chronicle = chronicle
        self._last = _PHANTOM
        self._unreal: set[tuple[int, bytes]] = set()
        """Where the kernel has found phantoms for the call that it is in."""
        self.operations: dict[int, Operation] = {
            Opcode.LOOKUP: self._lookup,
            **dict.fromkeys((Opcode.MKNOD, Opcode.MKDIR), self._made),
            **dict.fromkeys((Opcode.UNLINK, Opcode.RMDIR, Opcode.RENAME), self._gone),
            **dict.fromkeys((Opcode.GETATTR, Opcode.SETATTR), _attributes),
            Opcode.OPEN: lambda *_: OPEN_OUT.pack(0, OpenReply.KEEP_CACHE | OpenReply.NOFLUSH, 0),
            Opcode.FLUSH: lambda *_: b"",
            Opcode.GETXATTR: self._asked,
        }

    def _lookup(self, session: Session, header: Header, body: memoryview) -> bytes:
        name, _ = checked_name(body, 0)
        if name == b".":  # by a handle, of a node that the kernel has forgotten
            raise OSError(errno.ESTALE, "nobody watches it")
        if header.nodeid < _PHANTOM and not header.gid & (UNREAL | ABSENT):
            with contextlib.suppress(FileNotFoundError):
                return session.entry(*session.nodes.lookup(session.nodes.get(header.nodeid), name))
        if header.gid & ABSENT:
            raise OSError(errno.ENOENT, "it is about to be made")
        self._unreal.add((header.nodeid, name))
        return self._phantom(header)

    def _made(self, session: Session, header: Header, body: memoryview) -> bytes:
        self._unreal.clear()
        if header.gid & IN_VAIN:
            raise OSError(errno.ECANCELED, "the kernel has forgotten the name, and that is all")
        return self._phantom(header)

    def _gone(self, session: Session, header: Header, body: memoryview) -> bytes:
        directories = [header.nodeid, *([RENAME_IN.unpack(body).value] if header.opcode == Opcode.RENAME else [])]
        unreal, self._unreal = self._unreal, set()
        if not unreal.issuperset(zip(directories, changed_names(header.opcode, body), strict=True)):
            raise OSError(errno.EBUSY, "the guest has just found a real file there")
        return b""

    def _phantom(self, header: Header) -> bytes:
        self._last += 2
        number = self._last | header.gid & OF_DIRECTORY
        return pack_entry(number, 0, 0, _FOR_LONG_S, 0, 0, *_attributes_of_phantom(number))

    def _asked(self, session: Session, header: Header, body: memoryview) -> bytes:
        name = name_at(body, GETXATTR_IN.size)[0].decode()
        match name.removeprefix(ASKING).split(".") if header.nodeid >= _PHANTOM else None:
            case ["watch", node_id, is_late]:
                self._chronicle.watch(int(node_id), is_late=is_late == "1")
            case ["forget", node_id, _]:
                self._chronicle.forget(int(node_id))
            case ["fetch", _, unread_bytes]:
                return msgspec.msgpack.encode(self._chronicle.fetch(int(unread_bytes)))
            case _:
                return ops_attributes.getxattr(session, header, body)
        return b""


def _attributes(session: Session, header: Header, body: memoryview) -> bytes:
    if header.nodeid >= _PHANTOM:
        return pack_attr_out(_FOR_LONG_S, 0, *_attributes_of_phantom(header.nodeid))
    if header.opcode == Opcode.GETATTR:
        return ops_attributes.getattr_(session, header, body)
    # The kernel would take the true time of change for its own doing, and keep old pages: it is to ask for that.
    attributes = list(session.attributes(session.nodes.status(header.nodeid)))
    attributes[_MTIME_S] = 0
    return pack_attr_out(0, 0, *attributes)


def _attributes_of_phantom(number: int) -> tuple[int, ...]:
    return number, *(0,) * 8, (DIRECTORY if number & OF_DIRECTORY else REGULAR) | 0o700, 1, 0, 0, 0, 4096, 0
