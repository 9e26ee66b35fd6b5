"""The SHA-256 digests of system files, by which a host recognises that it has the same file as home.

All file servers and proxies of a node share one table in the run directory, so each version of a file is read once.
"""

import contextlib
import fcntl
import hashlib
import json
import os
import stat
import struct
import time
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Final, NamedTuple

from migrated.mfs.protocol.extensions import Extension
from migrated.mfs.protocol.fuse_wire import REPLY_HEADER_BYTES, notification
from omprotocol.atomic_file import replace_file

_SYSTEM_TREE: Final = "/usr"
_TREES_FILE: Final = "mfs/equal-trees.json"
TABLE_NAME: Final = "content-digests.table"
MAX_FILE_BYTES: Final = 256 << 20
"""A larger file would take too long to read, for a program that may need one page of it."""
_SETTLED_NS: Final = 2_000_000_000
_SLOTS: Final = 16381
_VERSION: Final = struct.Struct("=QQqQ")
_SLOT: Final = struct.Struct(f"{_VERSION.format}32s")
_EMPTY_SLOT: Final = bytes(_SLOT.size)
_CHUNK_BYTES: Final = 256 << 10
_WAIT_S, _POLL_S = 2.0, 0.01
_HEAD: Final = struct.Struct("=QQ32s")


class FileDigest(NamedTuple):
    """The digest of one version of a file."""

    device: int
    inode: int
    ctime_ns: int
    size: int
    digest: bytes


def content_message(node_id: int, size: int = 0, digest: bytes = b"", path: bytes = b"") -> bytes:
    """Build the message that the file at `path` has this digest. With `node_id` alone, it withdraws an earlier one."""
    return notification(Extension.CONTENT, _HEAD.pack(node_id, size, digest) + path)


def parse_content_message(message: memoryview) -> tuple[int, int, bytes, bytes]:
    """The arguments of `content_message`. A message that is too short withdraws nothing."""
    body = bytes(message[REPLY_HEADER_BYTES:]).ljust(_HEAD.size, b"\0")
    node_id, size, digest = _HEAD.unpack_from(body)
    return node_id, size, digest, body[_HEAD.size :]


def version_of(status: os.stat_result) -> bytes:
    """Identifies one state of one file on this node."""
    return _VERSION.pack(status.st_dev, status.st_ino, status.st_ctime_ns, status.st_size)


def is_system_file(status: os.stat_result) -> bool:
    """Whether everybody may read the file, only root may change it, and any change will alter its version."""
    return (
        stat.S_ISREG(status.st_mode)
        and status.st_uid == 0
        and status.st_mode & (stat.S_IROTH | stat.S_IWGRP | stat.S_IWOTH) == stat.S_IROTH
        and status.st_size <= MAX_FILE_BYTES
        and time.time_ns() - status.st_ctime_ns > _SETTLED_NS
    )


def record_trees(run_dir: Path, trees: Collection[str]) -> None:
    """Record the directories besides /usr in which this node looks for equal files. Raises OSError."""
    replace_file(run_dir / _TREES_FILE, json.dumps(list(trees)).encode(), sync=False)


def recorded_trees(run_dir: Path) -> list[str]:
    """What `record_trees` has recorded last. Raises OSError."""
    return list(json.loads((run_dir / _TREES_FILE).read_text())) if (run_dir / _TREES_FILE).exists() else []


class DigestTable:
    """This node's table, of 1 MiB. Open it as root, in the process that uses it. Raises OSError.

    `trees`: the directories whose files may be compared, each with a final slash.
    """

    def __init__(self, run_dir: Path) -> None:
        (run_dir / "mfs").mkdir(exist_ok=True)
        self._fd = os.open(run_dir / "mfs" / TABLE_NAME, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        self.trees = tuple(f"{os.path.normpath(tree)}/" for tree in (_SYSTEM_TREE, *recorded_trees(run_dir)))

    def close(self) -> None:
        """Close the table."""
        os.close(self._fd)

    def digest(self, fd: int, status: os.stat_result) -> bytes:
        """The digest of the open file `fd` in the state `status`; empty if it has changed, or the table stays locked.

        Blocks while this or another process reads the file. Raises OSError.
        """
        start = _slot_of(status.st_dev, status.st_ino)
        with self._locked(start) as is_locked:
            if not is_locked:
                return b""
            if not (digest := self._find(start, status)) and (digest := _read_digest(fd, status)):
                os.pwrite(self._fd, version_of(status) + digest, start)
            return digest

    def digest_ahead(self, fd: int, status: os.stat_result) -> bool:
        """Like `digest`, for a process of idle priority: nobody waits while it reads. Returns whether it has read."""
        if self._find(_slot_of(status.st_dev, status.st_ino), status):
            return False
        if digest := _read_digest(fd, status):
            self.add(FileDigest(status.st_dev, status.st_ino, status.st_ctime_ns, status.st_size, digest))
        return True

    def add(self, entry: FileDigest) -> None:
        """Enter a digest, unless its slot stays locked. Blocks. Raises OSError."""
        with self._locked(start := _slot_of(entry.device, entry.inode)) as is_locked:
            if is_locked:
                os.pwrite(self._fd, _SLOT.pack(*entry), start)

    def entries(self) -> list[FileDigest]:
        """All digests but those whose slots stay locked. Blocks. Raises OSError."""
        found, table = [], os.pread(self._fd, _SLOTS * _SLOT.size, 0)
        for start in range(0, len(table) - _SLOT.size + 1, _SLOT.size):
            if not table.startswith(_EMPTY_SLOT, start):
                with self._locked(start) as is_locked:
                    if is_locked:  # only now can it not be half written
                        found.append(FileDigest(*_SLOT.unpack(os.pread(self._fd, _SLOT.size, start))))
        return found

    def _find(self, start: int, status: os.stat_result) -> bytes:
        slot = os.pread(self._fd, _SLOT.size, start)
        return slot[_VERSION.size :] if len(slot) == _SLOT.size and slot.startswith(version_of(status)) else b""

    @contextlib.contextmanager
    def _locked(self, start: int) -> Iterator[bool]:
        try:
            yield self._lock(start)
        finally:
            fcntl.lockf(self._fd, fcntl.LOCK_UN, _SLOT.size, start)

    def _lock(self, start: int) -> bool:
        until_s = time.monotonic() + _WAIT_S
        while time.monotonic() < until_s:
            with contextlib.suppress(BlockingIOError):
                fcntl.lockf(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB, _SLOT.size, start)
                return True
            time.sleep(_POLL_S)
        return False


def _slot_of(device: int, inode: int) -> int:
    return (inode + 31 * device) % _SLOTS * _SLOT.size


def _read_digest(fd: int, status: os.stat_result) -> bytes:
    """Empty if the file is no longer in the state `status`."""
    digest = hashlib.sha256()
    for offset in range(0, status.st_size, _CHUNK_BYTES):
        digest.update(os.pread(fd, _CHUNK_BYTES, offset))
    return digest.digest() if version_of(os.fstat(fd)) == version_of(status) else b""
