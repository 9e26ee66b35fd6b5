"""Open leases: home keeps a file open for reading, and the proxy answers further opens of it. Pure.

Each such open gets a *derived handle*: home's handle with a serial number in the upper bits. Home serves it from the
leased file, and gives it a file of its own when it takes a lock. A lease ends with the next invalidation of the file's
attributes. The proxy releases home's handle after the last derived one.

The undo log must know what each job has read. So the proxy reports each open that it answers, as a FORGET of no lookups
that travels with the next request.
"""

import os
import struct
from typing import Final

from migrated.mfs.protocol.extensions import Extension
from migrated.mfs.protocol.fuse_constants import Opcode
from migrated.mfs.protocol.fuse_structs import FORGET_IN, OPEN_IN, OPEN_OUT, RELEASE_IN
from migrated.mfs.protocol.fuse_wire import HEADER_BYTES, NO_ANSWER, REPLY_HEADER_BYTES, notification, reply, request

_SERIAL_SHIFT: Final = 36
_FIRST_SERIAL, _SERIAL_MAX = 1, (1 << 64 - _SERIAL_SHIFT) - 1
_LEASE: Final = struct.Struct("=QQI")
_NEEDS_HOME: Final = os.O_ACCMODE | os.O_TRUNC | os.O_DIRECT | os.O_NOATIME
_RELEASE_BATCH: Final = 512
_SECTOR_BYTES: Final = 512


def is_leasable(flags: int) -> bool:
    """Whether an open with these flags can be served by an open lease."""
    return not flags & _NEEDS_HOME


def is_likely_locked(size: int) -> bool:
    """Whether a file of this size gets no lease, so that a placed job can lock it through a descriptor for reading.

    Lock files are empty, and databases consist of whole sectors.  Few sources and libraries have such a size.
    """
    return size % _SECTOR_BYTES == 0


def grant(node_id: int, handle: int, how: int) -> tuple[bytes, int]:
    """The lease message for a file that is open as `handle` with the reply flags `how`, and the handle to reply."""
    message = notification(Extension.OPEN_LEASE, _LEASE.pack(node_id, handle, how))
    return message, handle | _FIRST_SERIAL << _SERIAL_SHIFT


def leased_handle(handle: int) -> int:
    """The handle from which `handle` is derived. Any other handle is returned as it is."""
    return handle & (1 << _SERIAL_SHIFT) - 1


def open_report(node_id: int, job: int) -> bytes:
    """The message that `job` has opened this file under its lease. It is as long as an OPEN request."""
    return request(Opcode.FORGET, NO_ANSWER, node_id, FORGET_IN.pack(0), pid=job)


def is_open_report(forget_body: memoryview) -> bool:
    """Whether a FORGET is an `open_report`."""
    return not FORGET_IN.unpack(forget_body).value


class _Lease:
    __slots__ = ("handle", "how", "node_id", "opens", "serial")

    def __init__(self, node_id: int, handle: int, how: int) -> None:
        self.node_id = node_id
        self.handle = handle
        self.how = how
        self.serial = _FIRST_SERIAL
        self.opens = 1


class OpenLeaseCache:
    """The open leases that the proxy holds. The methods take whole messages."""

    def __init__(self) -> None:
        self._current: dict[int, _Lease] = {}  # by node
        self._held: dict[int, _Lease] = {}  # by handle; these include ended leases whose files are still open
        self._unused: list[_Lease] = []

    def has_unused(self) -> bool:
        """Whether `give_back` has handles to release."""
        return bool(self._unused)

    def record(self, message: memoryview) -> None:
        """Store the lease in an OPEN_LEASE message."""
        if len(message) < REPLY_HEADER_BYTES + _LEASE.size:
            return
        lease = _Lease(*_LEASE.unpack_from(message, REPLY_HEADER_BYTES))
        self.end(lease.node_id)
        self._current[lease.node_id] = self._held[lease.handle] = lease

    def answer(self, unique: int, node_id: int, asked: memoryview) -> bytes:
        """The reply to an OPEN, or empty if it must go to home. The file's lease ends then."""
        lease = self._current.get(node_id)
        if lease is None or lease.serial == _SERIAL_MAX or not is_leasable(OPEN_IN.unpack(asked, HEADER_BYTES).flags):
            self.end(node_id)
            return b""
        lease.serial += 1
        lease.opens += 1
        return reply(unique, OPEN_OUT.pack(lease.handle | lease.serial << _SERIAL_SHIFT, lease.how, 0))

    def released(self, release: memoryview) -> bool:
        """Record a RELEASE. Returns whether its handle is a derived one."""
        lease = self._held.get(leased_handle(RELEASE_IN.unpack(release, HEADER_BYTES).fh))
        if lease is not None:
            lease.opens -= 1
            self._retire_if_unused(lease)
        return lease is not None

    def end(self, node_id: int) -> None:
        """End the lease of this file, if it has one."""
        if (lease := self._current.pop(node_id, None)) is not None:
            self._retire_if_unused(lease)

    def give_back(self) -> bytes:
        """Build RELEASEs (under 64 KiB) for the handles that are no longer needed."""
        some, self._unused = self._unused[-_RELEASE_BATCH:], self._unused[:-_RELEASE_BATCH]
        return b"".join(
            request(Opcode.RELEASE, NO_ANSWER, lease.node_id, RELEASE_IN.pack(lease.handle, 0, 0, 0)) for lease in some
        )

    def _retire_if_unused(self, lease: _Lease) -> None:
        if not lease.opens and self._current.get(lease.node_id) is not lease:
            self._held.pop(lease.handle, None)
            self._unused.append(lease)
