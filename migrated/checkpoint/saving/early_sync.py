"""Syncs a large file while it is being written, so that little is left for the fsync(2) at its end.

sync_file_range(2) would leave the data in the disk's cache, whose flush can take most of the time.
"""

import os
from concurrent.futures import Future, ThreadPoolExecutor
from typing import BinaryIO, Final

from migrated.checkpoint.file.frames import PayloadPart

STEP_BYTES: Final = 32 << 20


class EarlySync:
    """A thread syncs, so that a frozen job does not wait for the disk.  Call `close` before the file is closed.

    The kernel reports a failed write only once.  So `write` and `finish` also raise the OSError of an earlier sync.
    """

    def __init__(self, file: BinaryIO) -> None:
        self._file, self._thread = file, ThreadPoolExecutor(1)
        self._new_bytes = 0
        self._last: Future[None] = Future()
        self._last.set_result(None)

    def write(self, data: PayloadPart) -> None:
        """Append to the file."""
        self._new_bytes += self._file.write(data)
        if self._new_bytes >= STEP_BYTES and self._last.done():
            self._last.result()
            self._last, self._new_bytes = self._thread.submit(os.fdatasync, self._file.fileno()), 0

    def finish(self) -> None:
        """Block until all is durable."""
        self._file.flush()
        self._last.result()
        os.fsync(self._file.fileno())

    def close(self) -> None:
        """Wait for the thread."""
        self._thread.shutdown()
