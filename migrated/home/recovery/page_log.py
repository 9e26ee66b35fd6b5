"""Stores the memory of recovery points in a nameless, append-only, encrypted file.

A point is a prefix of the file, in which later pages replace earlier ones.  The file needs no sync, since a job does
not outlive its home, and it disappears with the shim.  Its blocks stay on the disk, though, so each log has a random
key that exists only in the shim's memory.

A new file is begun when one has twice the size of its last point.  The files leave a tenth of the file system free, or
2 GiB if that is less.
"""

import errno
import os
import threading
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESOCB3

from migrated.core.page_runs import Run, size_of, split, union

_RESERVE_BYTES: Final = 2 << 30
_RESERVE_SHARE: Final = 0.1
"""A log leaves this share of its file system free, or _RESERVE_BYTES if that is less: jobs and the journal need it."""
NO_ROOM: Final = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG})
_KEY_BITS, _NONCE_BYTES, _TAG_BYTES = 256, 12, 16


class _Record(NamedTuple):
    """One write.  The file has only its ciphertext, which is as long as the pages."""

    pid: int
    runs: Sequence[Run]
    offset: int
    nonce: bytes
    tag: bytes


class StoredPages:
    """The memory of one point.  `valid`: by PID, the pages that it has; all others are zeros, or those of a file."""

    def __init__(self, fd: int, cipher: AESOCB3, records: Sequence[_Record], valid: Mapping[int, list[Run]]) -> None:
        self._fd = fd
        self._cipher = cipher
        self._records = records
        self.valid = valid
        self.size_bytes = sum(map(size_of, valid.values()))
        self.file_bytes = os.fstat(fd).st_size

    def read(self) -> Iterator[tuple[int, int, bytes]]:
        """Yield PID, address and data, in the order in which to write them.  Raises OSError."""
        for record in self._records:
            data, offset = b"", 0
            for run in record.runs:
                for start, length, is_valid in split(*run, self.valid.get(record.pid, [])):
                    if is_valid:
                        data = data or self._decrypt(record)
                        yield record.pid, start, data[offset : offset + length]
                    offset += length

    def close(self) -> None:
        """Idempotent."""
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1

    def _decrypt(self, record: _Record) -> bytes:
        ciphertext = os.pread(self._fd, size_of(record.runs), record.offset)
        try:
            return self._cipher.decrypt(record.nonce, ciphertext + record.tag, None)
        except InvalidTag:
            raise OSError(errno.EIO, "its stored pages are incomplete or damaged") from None


class PageLog:
    """A PageSink.  It raises OSError with an errno in NO_ROOM rather than exceed `max_bytes` or fill the disk."""

    def __init__(self, directory: Path, max_bytes: int) -> None:
        self._fd = os.open(directory, os.O_TMPFILE | os.O_RDWR | os.O_CLOEXEC, 0o600)
        self._cipher = AESOCB3(AESOCB3.generate_key(_KEY_BITS))
        self._max_bytes = max_bytes
        self._lock = threading.Lock()
        self._records: list[_Record] = []
        self._written: dict[int, list[Run]] = {}
        self.size_bytes = 0

    def is_ready(self, pid: int) -> bool:
        """Always true."""
        return True

    def check_room(self, more_bytes: int) -> None:
        """Raise OSError unless the log can grow by so much."""
        disk = os.fstatvfs(self._fd)
        reserve_bytes = min(_RESERVE_BYTES, _RESERVE_SHARE * disk.f_blocks * disk.f_frsize)
        if more_bytes > min(self._max_bytes - self.size_bytes, disk.f_bavail * disk.f_frsize - reserve_bytes):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    def write(self, pid: int, runs: Sequence[Run], data: memoryview) -> None:
        """Append `data`, the contents of `runs`.  After an OSError the log can give no further point."""
        nonce = os.urandom(_NONCE_BYTES)
        sealed = self._cipher.encrypt(nonce, data, None)
        with self._lock:
            self.check_room(len(data))
            offset, self.size_bytes = self.size_bytes, self.size_bytes + len(data)
            self._records.append(_Record(pid, tuple(runs), offset, nonce, sealed[-_TAG_BYTES:]))
            self._written.setdefault(pid, []).extend(runs)
        if os.pwrite(self._fd, memoryview(sealed)[:-_TAG_BYTES], offset) != len(data):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    def write_pages(self, pid: int, address: int, data: bytes) -> None:
        """Like `write` for a single run."""
        self.write(pid, [(address, len(data))], memoryview(data))

    def take_written(self) -> dict[int, list[Run]]:
        """By PID, the pages written since the last call."""
        written, self._written = self._written, {}
        return {pid: union(runs) for pid, runs in written.items()}

    def cut(self, kept: Mapping[int, list[Run]]) -> StoredPages:
        """The point that consists of the pages written since `take_written`, and of the earlier pages `kept`."""
        written = self.take_written()
        valid = {pid: union(written.get(pid, ()), kept.get(pid, ())) for pid in {*written, *kept}}
        return StoredPages(os.dup(self._fd), self._cipher, tuple(self._records), valid)

    def close(self) -> None:
        """The points that were cut from it stay readable.  Idempotent."""
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1
