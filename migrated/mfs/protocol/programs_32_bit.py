"""How a job is recalled before it executes a 32-bit program, after which it could not be restored in place.

The kernel marks the OPEN for a program or its interpreter.  If the proxy has offered HOLDS_PROGRAMS, the server
answers with the error NEEDS_HOME followed by the path, and the proxy holds the request.  Otherwise the program's first
system call recalls the job.
"""

import os
import re
from typing import Final

from migrated.mfs.protocol.no_opens import NEEDS_HOME

_HEADER, _HEADER_BYTES = re.compile(rb"\x7fELF\x01.{13}\x03\x00", re.DOTALL), 20  # ELFCLASS32 and EM_386
_EXECUTABLE: Final = 0o111


class Program32Bit(OSError):
    """The file at `path` is not to be executed on the host."""

    def __init__(self, path: bytes) -> None:
        super().__init__(NEEDS_HOME, "it is a 32-bit program")
        self.path = path


def is_32_bit_program(fd: int, status: os.stat_result) -> bool:
    """For a regular file that is open for reading.  Raises OSError."""
    return bool(status.st_mode & _EXECUTABLE and _HEADER.match(os.pread(fd, _HEADER_BYTES, 0)))
