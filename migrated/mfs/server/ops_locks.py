"""FUSE operations on file locks. Their replies are deferred (see `locks`)."""

import errno
from typing import Final, NoReturn

from migrated.core.file_locks import NONE, READ, TO_THE_END, WRITE
from migrated.mfs.protocol.fuse_constants import Opcode
from migrated.mfs.protocol.fuse_structs import INTERRUPT_IN, LOCK_IN, Header, LockIn
from migrated.mfs.server.locks import Locks
from migrated.mfs.server.session import AnsweredLater, FuseOperation, ServerSession


def getlk(session: ServerSession, header: Header, body: memoryview) -> NoReturn:
    lock = _lock(body)
    _locks(session).test(header.unique, session.file(lock.fh), lock)
    raise AnsweredLater


def setlk(session: ServerSession, header: Header, body: memoryview) -> NoReturn:
    lock = _lock(body)
    file = session.unshared_file(lock.fh)
    file.job = file.job or header.pid
    with session.closing:
        _locks(session).change(header.unique, file, lock, waits=header.opcode == Opcode.SETLKW)
    raise AnsweredLater


def interrupt(session: ServerSession, header: Header, body: memoryview) -> bytes:
    """Interrupt a blocking lock request. Any other request has been answered by the time this arrives."""
    if session.locks is not None:
        session.locks.interrupt(INTERRUPT_IN.unpack(body).value)
    return b""


def _lock(body: memoryview) -> LockIn:
    lock = LOCK_IN.unpack(body)
    if lock.type not in (READ, WRITE, NONE) or not lock.start <= lock.end <= TO_THE_END:
        raise OSError(errno.EINVAL, "no such lock")
    return lock


def _locks(session: ServerSession) -> Locks:
    if session.locks is None:
        raise OSError(errno.ENOSYS, "the guest's kernel keeps the locks")
    return session.locks


OPERATIONS: Final[dict[int, FuseOperation]] = {
    Opcode.GETLK: getlk,
    Opcode.SETLK: setlk,
    Opcode.SETLKW: setlk,
    Opcode.INTERRUPT: interrupt,
}
