"""Reads, changes, creates and removes System V IPC objects in the namespace of the calling thread.

The functions raise OSError.  Source: struct ipc64_perm, shmid64_ds, semid64_ds and msqid64_ds of x86-64; MSG_COPY in
msgop(2); shm_next_id in the kernel's Documentation/admin-guide/sysctl/kernel.rst.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import fcntl
import os
import struct
from collections.abc import Callable, Iterator
from typing import Final

from migrated.core.x86 import PAGE_BYTES, Call
from migrated.ptrace.tracee import raw_syscall
from migrated.resources.sysv.messages import IpcKey, IpcObject

NO_WAIT: Final = 0o4000
TO_BE_REMOVED: Final = 0o1000
"""In the mode of a segment: it goes with its last attachment."""
TYPE_BYTES: Final = 8
_REMOVE, _SET, _STAT, _GETALL = 0, 1, 2, 13
_MSG_COPY: Final = 0o40000
_STATUS_BYTES: Final = 120
_OWNER: Final = struct.Struct("=4x2I8xI")
_SIZE_OFFSETS: Final = {"shm": 48, "sem": 80, "msg": 88}
_QUEUED: Final = struct.Struct("=72x2Q")


def read_object(key: IpcKey) -> IpcObject:
    """The object, without the contents of a segment."""
    kind, number = key
    status = _control(key, _STAT, bytes(_STATUS_BYTES))
    uid, gid, mode = _OWNER.unpack_from(status)
    (size,) = struct.unpack_from("Q", status, _SIZE_OFFSETS[kind])
    found = IpcObject(kind, number, uid, gid, mode, size)
    if kind == "sem":
        found.parts.append(_control(key, _GETALL, bytes(2 * size)))
    elif kind == "msg":
        queued_bytes, count = _QUEUED.unpack_from(status)
        buffer = ctypes.create_string_buffer(TYPE_BYTES + queued_bytes)
        for index in range(count):
            length = raw_syscall(
                Call.MSGRCV, number, ctypes.addressof(buffer), queued_bytes, index, _MSG_COPY | NO_WAIT
            )
            found.parts.append(ctypes.string_at(buffer, TYPE_BYTES + length))
    return found


def set_access(one: IpcObject) -> None:
    """Give the object the owner and the permissions of `one`, and a queue its size."""
    status = bytearray(_STATUS_BYTES)
    _OWNER.pack_into(status, 0, one.uid, one.gid, one.mode)
    struct.pack_into("Q", status, _SIZE_OFFSETS[one.kind], one.size)
    _control(one.key, _SET, bytes(status))


@contextlib.contextmanager
def opened_segment(one: IpcObject) -> Iterator[tuple[int, ctypes.Array[ctypes.c_char]]]:
    """A descriptor for the contents of a segment, and the rest of its last page, which only a mapping reaches."""
    with contextlib.ExitStack() as held:
        held.callback(raw_syscall, Call.SHMDT, start := raw_syscall(Call.SHMAT, one.id, 0, 0))
        end, rest = start + one.size, -one.size % PAGE_BYTES
        held.callback(os.close, fd := os.open(f"/proc/self/map_files/{start:x}-{end + rest:x}", os.O_RDWR))
        yield fd, (ctypes.c_char * rest).from_address(end)


def create(key: IpcKey, size: int, call: Callable[..., int] = raw_syscall) -> None:
    """Create an object without a key and without permissions, with this very id.  `call` makes the system call."""
    kind, number = key
    arguments = {"shm": (Call.SHMGET, 0, size, 0), "sem": (Call.SEMGET, 0, size, 0), "msg": (Call.MSGGET, 0, 0)}[kind]
    with open(f"/proc/sys/kernel/{kind}_next_id", "wb", buffering=0) as next_id:
        fcntl.flock(next_id, fcntl.LOCK_EX)  # against other shims
        next_id.write(b"%d" % number)
        made = call(*arguments)
    if made != number:
        remove((kind, made))
        raise OSError(errno.EEXIST, f"the id {number} of a System V object is taken at home")


def remove(key: IpcKey) -> None:
    """Remove the object, unless it is gone.  A segment lasts until its last attachment goes."""
    try:
        _control(key, _REMOVE, b"")
    except OSError as error:
        if error.errno not in (errno.EINVAL, errno.EIDRM):
            raise


def _control(key: IpcKey, command: int, argument: bytes) -> bytes:
    kind, number = key
    buffer = ctypes.create_string_buffer(argument, len(argument))
    if kind == "sem":
        raw_syscall(Call.SEMCTL, number, 0, command, ctypes.addressof(buffer))
    else:
        raw_syscall(Call.SHMCTL if kind == "shm" else Call.MSGCTL, number, command, ctypes.addressof(buffer))
    return buffer.raw
