"""The host's cache of the large files that guests have read from their homes.  Everything here blocks.

All proxies of a node share it.  Each version of a file has one sparse file for each home and user: the contents, and
then a byte for each page that says whether the page is there.  Home confirms every use (see conditional_reads), so a
damaged or removed file costs only a transfer.

The contents are encrypted.  The key is in the run directory, with the room that is left.  Proxies take from that room,
and the daemon renews it.
"""

from __future__ import annotations

import contextlib
import fcntl
import hmac
import os
import struct
import time
from collections.abc import Iterator
from typing import BinaryIO, Final

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

from migrated.core.file_locks import OFD_SETLK, WRITE, to_kernel
from migrated.core.x86 import PAGE_BYTES
from migrated.linux.disks.file_systems import ROOM_BYTES, file_system_named, file_system_of, room_bytes
from omprotocol.paths import Paths

FOLDER: Final = "cache"
KEPT_S: Final = 600.0
"""How long a file stays after its last use."""
_ACCOUNT_FILE: Final = "file-cache"
_KEY_BYTES, _BLOCK_BYTES = 32, 16
_ACCOUNT: Final = struct.Struct(f"={_KEY_BYTES}sq")


class CachedRange:
    """The pages from `offset` up to `end` of a file of `size_bytes`.  Owns `fd`.  The methods raise OSError."""

    def __init__(self, fd: int, key: bytes, size_bytes: int, offset: int, end: int) -> None:
        self._fd, self._offset, self._length = fd, offset, end - offset
        self._marks_at, self._marks = size_bytes + offset // PAGE_BYTES, b"\1" * _pages(self._length)
        self._cipher = Cipher(algorithms.AES(key), modes.CTR((offset // _BLOCK_BYTES).to_bytes(_BLOCK_BYTES)))

    def load(self) -> bytes:
        """The contents; empty unless all pages are there."""
        if os.pread(self._fd, len(self._marks), self._marks_at) != self._marks:
            return b""
        os.utime(self._fd)
        return self._cipher.decryptor().update(os.pread(self._fd, self._length, self._offset))

    def claim(self) -> bool:
        """Until `close`, show that these pages are being fetched.  False if some of them already are."""
        with contextlib.suppress(BlockingIOError):
            fcntl.fcntl(self._fd, OFD_SETLK, to_kernel(WRITE, self._offset, self._offset + self._length - 1))
            return True
        return False

    def store(self, data: memoryview) -> None:
        """Keep the contents, unless they have another length."""
        if len(data) == self._length:
            os.pwrite(self._fd, self._cipher.encryptor().update(data), self._offset)
            os.pwrite(self._fd, self._marks, self._marks_at)

    def close(self) -> None:
        """Close the file."""
        os.close(self._fd)


class FileCache:
    """The part of the cache that belongs to `owner`, a user of one home."""

    def __init__(self, paths: Paths, owner: str) -> None:
        self._paths, self._owner = paths, owner.encode()
        self._folder = os.fspath(paths.state_dir / FOLDER)
        self._key = b""

    def open(self, version: bytes, size_bytes: int, offset: int, end: int) -> CachedRange | None:
        """A range of the file that home calls `version`; None if there is no room for that file.  Raises OSError."""
        self._key = self._key or (self._paths.run_dir / _ACCOUNT_FILE).read_bytes()[:_KEY_BYTES]
        secret = hmac.digest(self._key, b"%s %d %s" % (self._owner, size_bytes, version), "sha256")
        key, path = secret[:_BLOCK_BYTES], f"{self._folder}/{secret[_BLOCK_BYTES:].hex()}"
        if not self._key or not (os.path.exists(path) or self._create(path, size_bytes + _pages(size_bytes))):
            return None
        return CachedRange(os.open(path, os.O_RDWR), key, size_bytes, offset, end)

    def _create(self, path: str, size_bytes: int) -> bool:
        with _locked_account(self._paths) as (account, key, left_bytes):
            if size_bytes > left_bytes:
                return False
            with contextlib.suppress(FileExistsError), open(path, "xb", opener=_private) as file:
                file.truncate(size_bytes)
                account.write(_ACCOUNT.pack(key, left_bytes - size_bytes))
        return True


def renew_cache(paths: Paths, limit_bytes: int, memory_bytes: int, kept_s: float = KEPT_S) -> int:
    """Remove the files that were not used for `kept_s`, and return how large the cache may now be.  Raises OSError.

    `memory_bytes`: a further limit, if the state directory is a tmpfs.
    """
    (folder := paths.state_dir / FOLDER).mkdir(0o700, exist_ok=True)
    with _locked_account(paths) as (account, key, _), contextlib.ExitStack() as opened:
        opened.callback(os.close, fd := os.open(folder, os.O_RDONLY))
        reserved_bytes = written_bytes = 0
        for entry in opened.enter_context(os.scandir(folder)):
            if abs(time.time() - (status := entry.stat()).st_mtime) >= kept_s:
                os.unlink(entry)
            else:
                reserved_bytes += status.st_size
                written_bytes += 512 * status.st_blocks
        if file_system_of(fd) == file_system_named("tmpfs"):
            limit_bytes = min(limit_bytes, memory_bytes)
        limit_bytes = max(0, min(limit_bytes, (written_bytes + room_bytes(fd) - ROOM_BYTES) // 2))
        account.write(_ACCOUNT.pack(key, limit_bytes - reserved_bytes))
    return limit_bytes


def has_no_room(paths: Paths) -> bool:
    """Whether the cache is empty, and may take nothing.  Raises OSError."""
    stored = (paths.run_dir / _ACCOUNT_FILE).read_bytes()
    is_used_up = len(stored) != _ACCOUNT.size or _ACCOUNT.unpack(stored)[1] <= 0
    return is_used_up and not os.listdir(paths.state_dir / FOLDER)


@contextlib.contextmanager
def _locked_account(paths: Paths) -> Iterator[tuple[BinaryIO, bytes, int]]:
    """The open file, the key and the room.  Raises BlockingIOError while another process has the account."""
    with open(paths.run_dir / _ACCOUNT_FILE, "r+b", buffering=0, opener=_private) as account:
        fcntl.lockf(account, fcntl.LOCK_EX | fcntl.LOCK_NB)
        stored = os.pread(account.fileno(), _ACCOUNT.size, 0)
        key, left_bytes = _ACCOUNT.unpack(stored) if len(stored) == _ACCOUNT.size else (os.urandom(_KEY_BYTES), 0)
        yield account, key, left_bytes


def _private(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_CREAT, 0o600)


def _pages(size_bytes: int) -> int:
    return -(-size_bytes // PAGE_BYTES)
