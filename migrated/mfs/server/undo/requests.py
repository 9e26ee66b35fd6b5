"""Tells an undo log what a FUSE request is about to do.  A change that is not listed here voids the point."""

import os
import stat
import sys
from collections.abc import Callable
from functools import partial
from typing import Final

from migrated.core.reasons.undoing import CannotUndo, NotUndone
from migrated.linux.fs_syscalls import KEEP_SIZE
from migrated.mfs.protocol.fuse_constants import WRITE_CACHE, Opcode, SetattrValid
from migrated.mfs.protocol.fuse_structs import (
    COPY_FILE_RANGE_IN,
    CREATE_IN,
    FALLOCATE_IN,
    LINK_IN,
    MKDIR_IN,
    MKNOD_IN,
    RENAME2_IN,
    RENAME_IN,
    SETATTR_IN,
    WRITE_IN,
    Header,
)
from migrated.mfs.protocol.fuse_wire import MAKES_OR_REMOVES_NAMES
from migrated.mfs.server.open_file import ServedFile
from migrated.mfs.server.session import ServerSession, checked_name
from migrated.mfs.server.undo.log import Afterwards, UndoLog

_NO_REPLACE: Final = 1
_Announce = Callable[[UndoLog, ServerSession, Header, memoryview], Afterwards | None]


def announce(log: UndoLog, session: ServerSession, header: Header, body: memoryview) -> Afterwards | None:
    """Prepare `log` for a request that changes something.  Raises CannotUndo, OSError, WireError."""
    if (of_name := _OF_NAMES.get(header.opcode)) is not None:
        return of_name(log, session, header, body)
    if (of_file := _OF_FILES.get(header.opcode)) is None:
        raise CannotUndo(NotUndone.UNDO_UNSUPPORTED)
    node = session.nodes.known(changed_node(header, body))
    return None if node is not None and log.needs_no_record(node.key) else of_file(log, session, header, body)


def changed_node(header: Header, body: memoryview) -> int:
    """The id of the file or directory that a request changes.  Raises WireError."""
    return COPY_FILE_RANGE_IN.unpack(body).nodeid_out if header.opcode == Opcode.COPY_FILE_RANGE else header.nodeid


def last_opened(session: ServerSession) -> ServedFile:
    """The file that the last request has opened."""
    return next(reversed(session.files.values()))


def _write(log: UndoLog, session: ServerSession, header: Header, body: memoryview) -> Afterwards | None:
    args = WRITE_IN.unpack(body)
    is_shared = (file := session.file(args.fh)).continues_log(args.offset)
    if is_shared or (args.flags & os.O_APPEND and not args.write_flags & WRITE_CACHE):
        return log.append(file, body[WRITE_IN.size : WRITE_IN.size + args.size], is_at_shared_offset=is_shared)
    return log.change(file.fd, args.offset, args.offset + args.size)


def _truncating_open(log: UndoLog, session: ServerSession, header: Header, body: memoryview) -> Afterwards | None:
    return log.change(session.nodes.get(header.nodeid).fd, 0, sys.maxsize)


def _setattr(log: UndoLog, session: ServerSession, header: Header, body: memoryview) -> Afterwards | None:
    args, node = SETATTR_IN.unpack(body), session.nodes.get(header.nodeid)
    if args.valid & (SetattrValid.UID | SetattrValid.GID) and not log.is_new(node.key):
        raise CannotUndo(NotUndone.UNDO_UNSUPPORTED)
    return log.change(node.fd, args.size, sys.maxsize if args.valid & SetattrValid.SIZE else 0)


def _fallocate(log: UndoLog, session: ServerSession, header: Header, body: memoryview) -> Afterwards | None:
    args = FALLOCATE_IN.unpack(body)
    return log.change(session.file(args.fh).fd, args.offset, sys.maxsize if args.mode & ~KEEP_SIZE else 0)


def _copy(log: UndoLog, session: ServerSession, header: Header, body: memoryview) -> Afterwards | None:
    args = COPY_FILE_RANGE_IN.unpack(body)
    if (file := session.file(args.fh_out)).log is not None:
        return None  # it is refused, and comes again as writes
    return log.change(file.fd, args.off_out, args.off_out + args.length)


def _xattr(log: UndoLog, session: ServerSession, header: Header, body: memoryview) -> Afterwards | None:
    if not log.is_new((node := session.nodes.get(header.nodeid)).key):
        raise CannotUndo(NotUndone.UNDO_UNSUPPORTED)
    return log.change(node.fd)


def _create(log: UndoLog, session: ServerSession, header: Header, body: memoryview) -> Afterwards | None:
    directory, (name, _) = session.nodes.get(header.nodeid), checked_name(body, CREATE_IN.size)
    how = CREATE_IN.unpack(body).flags & (os.O_TRUNC | os.O_EXCL | os.O_APPEND)
    if log.look_up(directory, name) is None:
        return lambda: log.created(directory, name, last_opened(session).fd, is_log=how == os.O_APPEND)
    if how & ~os.O_APPEND:  # it has just been created at home
        raise CannotUndo(NotUndone.UNDO_USED_BY_OTHERS)
    return None


def _tmpfile(log: UndoLog, session: ServerSession, header: Header, body: memoryview) -> Afterwards:
    return lambda: log.add_nameless(last_opened(session).node.key)


def _make(log: UndoLog, session: ServerSession, header: Header, body: memoryview) -> Afterwards:
    if header.opcode == Opcode.MKNOD and not stat.S_ISREG(MKNOD_IN.unpack(body).mode):
        raise CannotUndo(NotUndone.UNDO_UNSUPPORTED)
    directory = session.nodes.get(header.nodeid)
    name, _ = checked_name(body, MAKES_OR_REMOVES_NAMES[header.opcode][0])
    log.look_up(directory, name)
    if header.opcode == Opcode.MKDIR:
        return partial(log.made_directory, directory, name, MKDIR_IN.unpack(body).mode)
    return partial(log.created, directory, name)


def _link(log: UndoLog, session: ServerSession, header: Header, body: memoryview) -> Afterwards:
    directory, source = session.nodes.get(header.nodeid), session.nodes.get(LINK_IN.unpack(body).value)
    return log.link(source, directory, checked_name(body, LINK_IN.size)[0])


def _remove(log: UndoLog, session: ServerSession, header: Header, body: memoryview) -> Afterwards:
    return log.remove(session.nodes.get(header.nodeid), checked_name(body, 0)[0])


def _rename(log: UndoLog, session: ServerSession, header: Header, body: memoryview) -> Afterwards | None:
    if header.opcode == Opcode.RENAME2 and RENAME2_IN.unpack(body).flags & ~_NO_REPLACE:
        raise CannotUndo(NotUndone.UNDO_UNSUPPORTED)
    old, end = checked_name(body, MAKES_OR_REMOVES_NAMES[header.opcode][0])
    source, target = session.nodes.get(header.nodeid), session.nodes.get(RENAME_IN.unpack(body).value)
    return log.rename(source, old, target, checked_name(body, end)[0])


_OF_FILES: Final[dict[int, _Announce]] = {
    Opcode.WRITE: _write,
    Opcode.OPEN: _truncating_open,
    Opcode.SETATTR: _setattr,
    Opcode.FALLOCATE: _fallocate,
    Opcode.COPY_FILE_RANGE: _copy,
    Opcode.SETXATTR: _xattr,
    Opcode.REMOVEXATTR: _xattr,
}
"""Requests that change a file.  Most need no record if it is new."""
_OF_NAMES: Final[dict[int, _Announce]] = {
    Opcode.CREATE: _create,
    Opcode.TMPFILE: _tmpfile,
    Opcode.MKDIR: _make,
    Opcode.MKNOD: _make,
    Opcode.SYMLINK: _make,
    Opcode.LINK: _link,
    Opcode.UNLINK: _remove,
    Opcode.RMDIR: _remove,
    Opcode.RENAME: _rename,
    Opcode.RENAME2: _rename,
}
MAY_FAIL_HALFWAY: Final = frozenset(_OF_FILES) - {Opcode.SETXATTR, Opcode.REMOVEXATTR}
"""Any other request changes nothing if it fails."""
