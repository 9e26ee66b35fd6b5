"""The contents of a returning tree's memfds, which may be too large for a message.

The host sends them piece by piece ahead of the captured state, and home writes each into a new memfd.
"""

import os
from collections.abc import Iterator

from migrated.inplace.sparse_file import data_in
from migrated.wire.memory_messages import AttachmentData
from omprotocol import linux_calls


class Attachments:
    """Open files by number, on either node.  The caller must `close` them.  The methods raise OSError."""

    def __init__(self) -> None:
        self._files: dict[int, tuple[str, int]] = {}

    def add(self, name: str, fd: int) -> int:
        """On the host: keep a copy of `fd`.  Returns the number by which home finds it, which is never 0."""
        self._files[number := len(self._files) + 1] = name, os.dup(fd)
        return number

    def messages(self) -> Iterator[AttachmentData]:
        """On the host: all data, without the holes."""
        for number, (name, fd) in self._files.items():
            for offset, data in data_in(fd, 0, os.fstat(fd).st_size):
                yield AttachmentData(number, name, offset, data)

    def write(self, part: AttachmentData) -> None:
        """At home: store a part."""
        self._files[part.number] = part.name, (fd := self.take(part.number, part.name))
        os.pwrite(fd, part.data, part.offset)

    def take(self, number: int, name: str) -> int:
        """At home: the memfd with the data of `number`, which the caller then owns.  It is empty if none has come."""
        if number in self._files:
            return self._files.pop(number)[1]
        return linux_calls.memfd_create(name, linux_calls.MFD_CLOEXEC | linux_calls.MFD_ALLOW_SEALING)

    def close(self) -> None:
        """Close the files that have not been taken."""
        while self._files:
            os.close(self._files.popitem()[1][1])
