"""Translates the uids in the FUSE messages of a guest that has a private uid, right at /dev/fuse.

So the rest of the client, and the servers, see only home's uids.  The kernel would translate for a mount made inside
the guest's user namespace, but would then refuse the shim and CRIU all access.  Source: include/uapi/linux/fuse.h.
"""

import contextlib
import os
import struct
from collections.abc import Iterator, Mapping
from typing import Final

from migrated.mfs.protocol.empty_xattrs import ACL_PREFIX
from migrated.mfs.protocol.fuse_constants import Opcode
from migrated.mfs.protocol.fuse_structs import Buffer
from migrated.mfs.protocol.fuse_wire import HEADER_BYTES, REPLY_HEADER_BYTES

_U32: Final = struct.Struct("=I")
_REQUEST: Final = struct.Struct("=4xIQ8xI")  # opcode, unique, uid
_REPLY: Final = struct.Struct("=4xiQ")  # error, unique
_CALLER_AT, _NEW_OWNER_AT, _XATTR_NAME_AT = _REQUEST.size - _U32.size, HEADER_BYTES + 76, HEADER_BYTES + 8
_IN_ENTRY, _ENTRY_BYTES, _DIRENT_BYTES, _NAME_LENGTH_AT = 108, 128, 24, 16
_OWNER_AT: Final[dict[int, int]] = {
    **dict.fromkeys((Opcode.LOOKUP, Opcode.SYMLINK, Opcode.MKNOD, Opcode.MKDIR, Opcode.LINK), _IN_ENTRY),
    **dict.fromkeys((Opcode.CREATE, Opcode.TMPFILE, Opcode.READDIRPLUS), _IN_ENTRY),
    **dict.fromkeys((Opcode.GETATTR, Opcode.SETATTR), 84),
    Opcode.STATX: 52,
}
"""Where the body of a reply has a uid, by the opcode of its request."""
_SETATTR, _READDIRPLUS, _GETXATTR, _SETXATTR = map(
    int, (Opcode.SETATTR, Opcode.READDIRPLUS, Opcode.GETXATTR, Opcode.SETXATTR)
)
_ACL_HEADER_BYTES, _ACL_ENTRY_BYTES, _ACL_ID_AT, _ACL_USER = 4, 8, 4, b"\2\0"


def _names_acl(request: memoryview) -> bool:
    return bytes(request[_XATTR_NAME_AT:][: len(ACL_PREFIX)]) == ACL_PREFIX


class _Translation:
    """That of one device."""

    def __init__(self, swap: Mapping[int, int]) -> None:
        self._swap = swap
        self._waiting: dict[int, int] = {}
        """The opcodes of the requests whose replies contain uids."""

    def request(self, message: memoryview) -> None:
        opcode, unique, uid = _REQUEST.unpack_from(message)
        if uid in self._swap:
            _U32.pack_into(message, _CALLER_AT, self._swap[uid])
        if opcode in _OWNER_AT:
            self._waiting[unique] = opcode
            if opcode == _SETATTR:
                self._translate(message, _NEW_OWNER_AT)
        elif opcode in (_GETXATTR, _SETXATTR) and _names_acl(message):
            (size,) = _U32.unpack_from(message, HEADER_BYTES)
            if opcode == _SETXATTR:
                self._translate_acl(message, len(message) - size)
            elif size:
                self._waiting[unique] = opcode

    def reply(self, message: Buffer) -> Buffer:
        """The argument, which may be cached, is not changed."""
        error, unique = _REPLY.unpack_from(message)
        if not (opcode := self._waiting.pop(unique, 0)) or error:
            return message
        copy, at = memoryview(bytearray(message)), REPLY_HEADER_BYTES
        if opcode == _GETXATTR:
            self._translate_acl(copy, at)
        elif opcode == _READDIRPLUS:
            while at + _ENTRY_BYTES + _DIRENT_BYTES <= len(copy):
                self._translate(copy, at + _IN_ENTRY)
                (name_bytes,) = _U32.unpack_from(copy, at + _ENTRY_BYTES + _NAME_LENGTH_AT)
                at += _ENTRY_BYTES + _DIRENT_BYTES + (name_bytes + 7 & ~7)
        else:
            self._translate(copy, at + _OWNER_AT[opcode])
        return copy

    def _translate_acl(self, message: memoryview, start: int) -> None:
        for at in range(start + _ACL_HEADER_BYTES, len(message), _ACL_ENTRY_BYTES):
            if message[at : at + len(_ACL_USER)] == _ACL_USER:
                self._translate(message, at + _ACL_ID_AT)

    def _translate(self, message: memoryview, at: int) -> None:
        if at + _U32.size <= len(message) and (uid := _U32.unpack_from(message, at)[0]) in self._swap:
            _U32.pack_into(message, at, self._swap[uid])


_OF_DEVICE: dict[int, _Translation] = {}


@contextlib.contextmanager
def swapping_uids(fuse_fd: int, swap: Mapping[int, int]) -> Iterator[None]:
    """Have the other two functions translate for this descriptor.  `swap`: see `private_uid.swap_of`."""
    own = _Translation(swap)
    if swap:
        _OF_DEVICE[fuse_fd] = own
    try:
        yield
    finally:
        if _OF_DEVICE.get(fuse_fd) is own:  # the descriptor may have been closed, and its number reused
            del _OF_DEVICE[fuse_fd]


def read_request(fuse_fd: int, room: memoryview) -> int:
    """Read one request into `room`, and return its size.  Raises OSError like read(2)."""
    count = os.readv(fuse_fd, [room])
    if count and (translation := _OF_DEVICE.get(fuse_fd)) is not None:
        translation.request(room[:count])
    return count


def write_reply(fuse_fd: int, message: Buffer) -> None:
    """Write one reply or notification.  Raises OSError like write(2)."""
    translation = _OF_DEVICE.get(fuse_fd)
    os.write(fuse_fd, message if translation is None else translation.reply(message))
