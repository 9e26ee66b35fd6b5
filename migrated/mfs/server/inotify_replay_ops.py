"""No-op requests with which a host makes its kernel emit inotify events for changes at home.

inotify reports only operations of the local kernel. So the host repeats each operation under a reserved uid (see
resources/inotify), and the server reports success without doing anything. By then the name may belong to another file,
which the kernel must not consider removed or renamed. The operations therefore act on *phantoms*: inodes that the
server invents, under names that the kernel may not cache.
"""

from __future__ import annotations

import contextlib
import errno
from typing import Final

import msgspec

from migrated.mfs.protocol.fuse_constants import Opcode, OpenReply
from migrated.mfs.protocol.fuse_structs import GETXATTR_IN, OPEN_OUT, RENAME_IN, Header
from migrated.mfs.protocol.fuse_wire import changed_names, name_at, pack_attr_out, pack_entry
from migrated.mfs.protocol.second_mounts import SecondMount
from migrated.mfs.server import ops_attributes
from migrated.mfs.server.inotify_log import InotifyLog
from migrated.mfs.server.session import DIRECTORY, REGULAR, FuseOperation, ServerSession, checked_name

REPLAY_UID: Final = 0xFFFFFFE0
"""The uid of replay requests. Their gid is this value combined with the flags below."""
OF_DIRECTORY, FORCE_PHANTOM, ABSENT, FAIL_CREATE = 1, 2, 4, 8
"""Flags: the phantom is a directory; lookups give a phantom even for a real name; lookups fail; creation fails."""
CONTROL_XATTR_PREFIX: Final = "trusted."
"""Prefix of a phantom's xattrs `watch.NODE.IS_LATE`, `forget.NODE.0`, `lose.0.0` and `fetch.0.UNREAD_BYTES`.

Reading one calls the inotify log's method of that name; `lose` calls `not_replayed`.
"""
_PHANTOM: Final = 1 << 62
_FOR_LONG_S: Final = 1 << 20
_MTIME_S, _LINKS = 4, 10


class ReplayOperations:
    """The replay state of one connection. `operations` replaces the handlers in ops_*.py for requests by REPLAY_UID."""

    def __init__(self, chronicle: InotifyLog) -> None:
        self._chronicle = chronicle
        self._last = _PHANTOM
        self._phantom_names: set[tuple[int, bytes]] = set()
        """The names that resolved to phantoms during the host's current system call."""
        self.operations: dict[int, FuseOperation] = {
            Opcode.LOOKUP: self._lookup,
            **dict.fromkeys((Opcode.MKNOD, Opcode.MKDIR), self._create),
            **dict.fromkeys((Opcode.UNLINK, Opcode.RMDIR, Opcode.RENAME), self._remove),
            **dict.fromkeys((Opcode.GETATTR, Opcode.SETATTR), _attributes),
            Opcode.OPEN: lambda *_: OPEN_OUT.pack(0, OpenReply.KEEP_CACHE | OpenReply.NOFLUSH, 0),
            Opcode.FLUSH: lambda *_: b"",
            Opcode.GETXATTR: self._getxattr,
        }

    def _lookup(self, session: ServerSession, header: Header, body: memoryview) -> bytes:
        name, _ = checked_name(body, 0)
        if name == b".":  # open by handle, of a node that the kernel has forgotten
            raise OSError(errno.ESTALE, "nobody watches it")
        if header.nodeid < _PHANTOM and not header.gid & (FORCE_PHANTOM | ABSENT):
            with contextlib.suppress(FileNotFoundError, SecondMount):
                return session.entry(*session.nodes.lookup(session.nodes.get(header.nodeid), name))
        if header.gid & ABSENT:
            raise OSError(errno.ENOENT, "it is about to be made")
        self._phantom_names.add((header.nodeid, name))
        return self._phantom(header)

    def _create(self, session: ServerSession, header: Header, body: memoryview) -> bytes:
        self._phantom_names.clear()
        if header.gid & FAIL_CREATE:
            raise OSError(errno.ECANCELED, "the kernel has forgotten the name, and that is all")
        return self._phantom(header)

    def _remove(self, session: ServerSession, header: Header, body: memoryview) -> bytes:
        directories = [header.nodeid, *([RENAME_IN.unpack(body).value] if header.opcode == Opcode.RENAME else [])]
        phantom_names, self._phantom_names = self._phantom_names, set()
        if not phantom_names.issuperset(zip(directories, changed_names(header.opcode, body), strict=True)):
            raise OSError(errno.EBUSY, "the guest has just found a real file there")
        return b""

    def _phantom(self, header: Header) -> bytes:
        self._last += 2
        number = self._last | header.gid & OF_DIRECTORY
        return pack_entry(number, 0, 0, _FOR_LONG_S, 0, 0, *_attributes_of_phantom(number))

    def _getxattr(self, session: ServerSession, header: Header, body: memoryview) -> bytes:
        name = name_at(body, GETXATTR_IN.size)[0].decode()
        match name.removeprefix(CONTROL_XATTR_PREFIX).split(".") if header.nodeid >= _PHANTOM else None:
            case ["watch", node_id, is_late]:
                self._chronicle.watch(int(node_id), is_late=is_late == "1")
            case ["forget", node_id, _]:
                self._chronicle.forget(int(node_id))
            case ["lose", _, _]:
                self._chronicle.not_replayed()
            case ["fetch", _, unread_bytes]:
                return msgspec.msgpack.encode(self._chronicle.fetch(int(unread_bytes)))
            case _:
                return ops_attributes.getxattr(session, header, body)
        return b""


def _attributes(session: ServerSession, header: Header, body: memoryview) -> bytes:
    if header.nodeid >= _PHANTOM:
        return pack_attr_out(_FOR_LONG_S, 0, *_attributes_of_phantom(header.nodeid))
    status = session.nodes.status(header.nodeid)
    if header.opcode == Opcode.GETATTR and status.st_nlink:
        return ops_attributes.getattr_(session, header, body)
    attributes = list(session.attributes(status))
    attributes[_LINKS] = status.st_nlink or 1  # or both kernels would report the removal
    if header.opcode != Opcode.GETATTR:
        # Given the real mtime, the kernel would attribute it to this call and keep stale pages. Make it ask again.
        attributes[_MTIME_S] = 0
    return pack_attr_out(0, 0, *attributes)


def _attributes_of_phantom(number: int) -> tuple[int, ...]:
    return number, *(0,) * 8, (DIRECTORY if number & OF_DIRECTORY else REGULAR) | 0o700, 1, 0, 0, 0, 4096, 0
