"""The names that the compiler jails of one placer have looked up, in memory that all their file servers share.

A record is only a hint: each server looks the name up for itself.  So the ring needs no lock, and a record that is
lost or garbled costs a round trip at most.
"""

import mmap
import struct
from collections.abc import Iterator
from typing import Final, NamedTuple

from migrated.mfs.protocol.inode import Key

RECORDS: Final = 4096
_NAME_BYTES: Final = 111
_RECORD: Final = struct.Struct(f"=QQ?{_NAME_BYTES}s")
_COUNT: Final = struct.Struct("=Q")


class JournaledName(NamedTuple):
    """`is_system`: every compiler is likely to need it, wherever it works."""

    directory: Key
    name: bytes
    is_system: bool


class LookupJournal:
    """Create it before the servers are forked."""

    def __init__(self) -> None:
        self._memory = mmap.mmap(-1, _COUNT.size + RECORDS * _RECORD.size)
        self._taken = 0

    def add(self, record: JournaledName) -> None:
        """Overwrites the oldest.  A long name is left out."""
        if len(record.name) <= _NAME_BYTES:
            (count,) = _COUNT.unpack_from(self._memory)
            _RECORD.pack_into(self._memory, _offset(count), *record.directory, record.is_system, record.name)
            _COUNT.pack_into(self._memory, 0, count + 1)

    def take(self) -> Iterator[JournaledName]:
        """The records that this process has not seen yet, the oldest first."""
        (count,) = _COUNT.unpack_from(self._memory)
        first, self._taken = max(self._taken, count - RECORDS), count
        for number in range(first, count):
            device, inode, is_system, name = _RECORD.unpack_from(self._memory, _offset(number))
            yield JournaledName((device, inode), name.partition(b"\0")[0], is_system)


def _offset(number: int) -> int:
    return _COUNT.size + number % RECORDS * _RECORD.size
