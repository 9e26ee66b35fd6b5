"""What a file server sends, to a FUSE proxy that answers the kernel's requests from it. /dev/null is the kernel."""

import errno
import os
import struct

from migrated.mfs.client.connection import Ended, ProxyConnection, ProxyEndReason
from migrated.mfs.client.jail_parts import JailParts
from migrated.mfs.client.order_gate import PlainGate
from migrated.mfs.client.proxy_modes import StandingMode
from migrated.mfs.protocol import content_digests, dir_leases, empty_xattrs, fuse_wire, open_leases, write_behind
from migrated.mfs.protocol import fuse_structs as structs
from migrated.mfs.protocol.extensions import Extension
from migrated.mfs.protocol.fuse_constants import GETATTR_FH, Opcode
from migrated.mfs.protocol.invalidation_order import echo_of
from migrated.mfs.protocol.prefetched_replies import prefetch_message
from migrated.mfs.protocol.request_order import RequestOrder
from tests.fuzz.byte_stream import ByteStream
from tests.fuzz.inputs import SEPARATOR

_DIRECTORY, _FILE, _HANDLE = 1, 2, 3
_ENTRY = struct.pack("=Q", _FILE).ljust(fuse_wire.ENTRY_BYTES, b"\0")
_REQUESTS = [
    fuse_wire.request(opcode, unique, node, body)
    for unique, (opcode, node, body) in enumerate(
        [
            (Opcode.LOOKUP, _DIRECTORY, b"file\0"),
            (Opcode.READDIRPLUS, _DIRECTORY, structs.READ_IN.pack(_HANDLE, 0, 4096, 0, 0, 0)),
            (Opcode.GETXATTR, _FILE, structs.GETXATTR_IN.pack(0) + b"security.selinux\0"),
            (Opcode.LISTXATTR, _FILE, structs.GETXATTR_IN.pack(0)),
            (Opcode.OPEN, _FILE, structs.OPEN_IN.pack(os.O_RDONLY, 0)),
            (Opcode.WRITE, _FILE, structs.WRITE_IN.pack(_HANDLE, 0, 1, 0, 0, 0) + b"x"),
            (Opcode.GETATTR, _FILE, structs.GETATTR_IN.pack(GETATTR_FH, _HANDLE)),
            (Opcode.READ, _FILE, structs.READ_IN.pack(_HANDLE, 0, 4096, 0, 0, 0)),
            (Opcode.FLUSH, _FILE, structs.FLUSH_IN.pack(_HANDLE, 0)),
            (Opcode.RELEASE, _FILE, structs.RELEASE_IN.pack(_HANDLE, os.O_RDWR, 0, 0)),
            (Opcode.CREATE, _DIRECTORY, structs.CREATE_IN.pack(os.O_RDWR, 0o600, 0, 0) + b"new\0"),
        ],
        1,
    )
]
"""The kernel makes these after each part of the input."""
_CREDIT = fuse_wire.notification(Extension.CREDIT, write_behind.CREDIT_BODY.pack(_HANDLE, 4096))
_STANDING = fuse_wire.notification(Extension.LATE_WRITES)
SEEDS = [
    dir_leases.lease_message(_DIRECTORY, (0, 0), 60.0, [b"file"], {b"file": _ENTRY})
    + dir_leases.amendment(_DIRECTORY, b"other")
    + dir_leases.absence(_DIRECTORY, b"other"),
    empty_xattrs.lacks(_FILE, 15, 60.0) + fuse_wire.notification(Extension.LOCAL_CLOSE),
    _STANDING + open_leases.grant(_FILE, _HANDLE, 0)[0] + SEPARATOR + fuse_wire.invalidate_pages(_FILE),
    prefetch_message(_DIRECTORY, b"file", errno.ENOENT, b"", 60.0) + prefetch_message(_FILE, b"", 0, _ENTRY, 60.0),
    _CREDIT + SEPARATOR + write_behind.done(1) + fuse_wire.reply(10),
    _STANDING + SEPARATOR + _CREDIT + fuse_wire.reply(len(_REQUESTS), _ENTRY + structs.OPEN_OUT.pack(_HANDLE, 0, 0)),
    fuse_wire.invalidate_name(_DIRECTORY, b"file") + fuse_wire.notification(Extension.ECHO, bytes(8)),
    content_digests.content_message(_FILE, 1, bytes(32), b"/usr/bin/file") + fuse_wire.invalidate_attributes(_FILE),
]


def _write_slowly(message: memoryview) -> None:
    if structs.REPLY_HEADER.unpack(message)[1:] == (Extension.ECHO, 0):
        echo_of(bytes(message))


def run(data: bytes) -> bool:
    content_digests.parse_content_message(memoryview(data))
    stream, order, kernel = ByteStream(), RequestOrder(), os.open(os.devnull, os.O_WRONLY)
    modes = {Extension.LATE_WRITES: StandingMode()}
    connection = ProxyConnection(kernel, stream, order, PlainGate(_write_slowly), JailParts(), modes)
    try:
        for part in filter(None, data.split(SEPARATOR)):
            stream.unread = part
            connection.receive()
            for request in _REQUESTS:
                connection.room()[: len(request)] = request
                connection.take(len(request))
            connection.send()
            order.settle()
    except Ended as end:
        return end.reason is not ProxyEndReason.BROKEN
    finally:
        order.sync_points.close()
        order.input_marks.close()
        for fd in (kernel, order.asked, order.changed, order.tell):
            os.close(fd)
    return True
