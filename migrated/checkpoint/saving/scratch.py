"""The writer's side of the pre-copy: keeps the pages of the rounds in a nameless file.

Only the freeze shows which of them are still current.  Those are copied into the checkpoint when the job runs again.
"""

import contextlib
import os
import tempfile
from collections.abc import Callable
from typing import BinaryIO, Final

from migrated.checkpoint.file import frames
from migrated.checkpoint.file.frames import PAGES_BYTES, PLACE, FrameWriter
from migrated.checkpoint.saving.handshake import EARLY
from migrated.ptrace.tracee import raw_syscall
from omprotocol.errors import MosixError

_SYS_FALLOCATE: Final = 285
_PUNCH_HOLE: Final = 3


class ScratchPages:
    """The caller must call `close`.  Methods raise OSError, MosixError."""

    def __init__(self, directory: str) -> None:
        self._file = tempfile.TemporaryFile(dir=directory)  # noqa: SIM115
        self._blocks: dict[tuple[int, int], int] = {}
        self._current: list[tuple[int, int, int, int]] = []

    def receive(self, stream: BinaryIO, on_bytes: Callable[[int], None]) -> None:
        """Read the EARLY records.  `on_bytes` gets the size of the pages so far."""
        received_bytes = 0
        while any(record := _read(stream, EARLY.size)):
            pid, own_pid, address, length = EARLY.unpack(record)
            block, within = divmod(address, PAGES_BYTES)
            offset = self._blocks.setdefault((pid, block), len(self._blocks)) * PAGES_BYTES + within
            if own_pid:
                self._current.append((own_pid, address, offset, length))
            else:
                self._file.seek(offset)
                self._file.write(_read(stream, length))
                on_bytes(received_bytes := received_bytes + length)

    def add_to(self, out: FrameWriter) -> None:
        """Write the current pages as frames, and free their room meanwhile."""
        self._file.flush()
        fd = self._file.fileno()
        for pid, address, offset, length in self._current:
            out.add(frames.PAGES, PLACE.pack(pid, address), os.pread(fd, length, offset))
            with contextlib.suppress(OSError):  # not every file system can
                raw_syscall(_SYS_FALLOCATE, fd, _PUNCH_HOLE, offset, length)

    def close(self) -> None:
        """Remove the file."""
        with contextlib.suppress(OSError):  # what is still buffered belongs to a save that has failed
            self._file.close()


def _read(stream: BinaryIO, length: int) -> bytes:
    if len(data := stream.read(length)) < length:
        raise MosixError("incomplete", "it is incomplete")
    return data
