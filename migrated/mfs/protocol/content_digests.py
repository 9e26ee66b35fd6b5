"""The SHA-256 digests of system files, by which a host recognises that it has the same file as home.

All file servers and proxies of a node share one table in the run directory, so each version of a file is read once.
"""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import json
import os
import stat
import struct
import time
from collections.abc import Collection
from pathlib import Path
from typing import Final

from migrated.mfs.protocol.empty_xattrs import NO_XATTRS
from migrated.mfs.protocol.fuse_wire import REPLY_HEADER_BYTES, notification

CONTENT: Final = NO_XATTRS << 9
"""Code of the message that states or withdraws the digest of a file. The proxy consumes it."""
_SYSTEM_TREE: Final = "/usr"
_TREES_FILE: Final = "mfs/equal-trees.json"
TABLE_NAME: Final = "content-digests.table"
MAX_FILE_BYTES: Final = 256 << 20
"""A larger file would take too long to read, for a program that may need one page of it."""
_SETTLED_NS: Final = 2_000_000_000
_SLOTS: Final = 16381
_VERSION: Final = struct.Struct("=QQqQ")
_SLOT_BYTES: Final = _VERSION.size + hashlib.sha256().digest_size
_CHUNK_BYTES: Final = 256 << 10
_WAIT_S, _POLL_S = 2.0, 0.01
_HEAD: Final = struct.Struct("=QQ32s")


def content_message(node_id: int, size: int = 0, digest: bytes = b"", path: bytes = b"") -> bytes:
    """Build the message that the file at `path` has this digest. With `node_id` alone, it withdraws an earlier one."""
    return notification(CONTENT, _HEAD.pack(node_id, size, digest) + path)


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
    draft = (run_dir / _TREES_FILE).with_suffix(".new")
    draft.write_text(json.dumps(list(trees)))
    draft.rename(run_dir / _TREES_FILE)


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

    def digest(self, fd: int, status: os.stat_result) -> bytes:
        """The digest of the open file `fd` in the state `status`; empty if it has changed, or the table stays locked.

        Blocks while this or another process reads the file. Raises OSError.
        """
        version, start = version_of(status), (status.st_ino + 31 * status.st_dev) % _SLOTS * _SLOT_BYTES
        if not self._lock(start):
            return b""
        try:
            slot = os.pread(self._fd, _SLOT_BYTES, start)
            if len(slot) == _SLOT_BYTES and slot.startswith(version):
                return slot[_VERSION.size :]
            digest = _read_digest(fd, status.st_size)
            if version_of(os.fstat(fd)) != version:
                return b""
            os.pwrite(self._fd, version + digest, start)
            return digest
        finally:
            fcntl.lockf(self._fd, fcntl.LOCK_UN, _SLOT_BYTES, start)

    def _lock(self, start: int) -> bool:
        until_s = time.monotonic() + _WAIT_S
        while time.monotonic() < until_s:
            with contextlib.suppress(BlockingIOError):
                fcntl.lockf(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB, _SLOT_BYTES, start)
                return True
            time.sleep(_POLL_S)
        return False


def _read_digest(fd: int, size: int) -> bytes:
    digest = hashlib.sha256()
    for offset in range(0, size, _CHUNK_BYTES):
        digest.update(os.pread(fd, _CHUNK_BYTES, offset))
    return digest.digest()
