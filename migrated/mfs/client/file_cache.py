"""The host's cache of the large files that guests have read from their homes.  Everything here blocks.

All proxies of a node share it.  Each version of a file has one sparse file for each home and user: the contents, and
then a nonce for each page, which is zero if the page is missing.  Home confirms every use (see conditional_reads), so a
damaged or removed file costs only a transfer.

The contents are encrypted with AES-CTR, and every store draws a new nonce.  The key is in the run directory, with the
limit and the room that is left.  A proxy takes from that room what it stores.  When the room is used up, the proxy
removes the files that have been unused for longest.
"""

import contextlib
import fcntl
import hmac
import itertools
import os
import struct
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final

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
_STORED_ACCOUNT: Final = struct.Struct(f"={_KEY_BYTES}sqq")
_NONCE: Final = struct.Struct(f"{_BLOCK_BYTES}s")
_MISSING: Final = (bytes(_NONCE.size),)
_FREED_PARTS: Final = 8
"""To make room frees one such part of the cache, so that few stores have to list it."""


class CachedRange:
    """The pages from `offset` up to `end` of a file of `size_bytes`.  Owns `fd`.  The methods raise OSError.

    `take_room` is given the bytes that a store needs, and returns whether it may have them.
    """

    def __init__(
        self, fd: int, key: bytes, size_bytes: int, offset: int, end: int, take_room: Callable[[int], bool]
    ) -> None:
        self._fd, self._key, self._offset, self._length = fd, key, offset, end - offset
        self._nonces_at, self._pages = size_bytes + offset // PAGE_BYTES * _NONCE.size, -(-self._length // PAGE_BYTES)
        self._take_room = take_room

    def load(self) -> bytes:
        """The contents; empty unless all pages are there."""
        stored = os.pread(self._fd, self._pages * _NONCE.size, self._nonces_at)
        if len(stored) != self._pages * _NONCE.size or _MISSING in (nonces := list(_NONCE.iter_unpack(stored))):
            return b""
        os.utime(self._fd)
        encrypted, parts, start = memoryview(os.pread(self._fd, self._length, self._offset)), [], 0
        for (nonce,), pages in itertools.groupby(nonces):
            end = start + len(list(pages)) * PAGE_BYTES
            parts.append(self._apply_key_stream(nonce, self._offset + start, encrypted[start:end]))
            start = end
        return b"".join(parts)

    def claim(self) -> bool:
        """Until `close`, show that these pages are being fetched.  False if some of them already are."""
        with contextlib.suppress(BlockingIOError):
            fcntl.fcntl(self._fd, OFD_SETLK, to_kernel(WRITE, self._offset, self._offset + self._length - 1))
            return True
        return False

    def store(self, data: bytes) -> None:
        """Keep the contents, unless they have another length."""
        if len(data) == self._length and self._take_room((self._pages + 1) * PAGE_BYTES):  # a page for the nonces
            nonce = os.urandom(_NONCE.size)
            os.pwrite(self._fd, self._apply_key_stream(nonce, self._offset, data), self._offset)
            os.pwrite(self._fd, nonce * self._pages, self._nonces_at)

    def close(self) -> None:
        """Close the file."""
        os.close(self._fd)

    def _apply_key_stream(self, nonce: bytes, offset: int, data: bytes | memoryview) -> bytes:
        counter = (int.from_bytes(nonce) + offset // _BLOCK_BYTES) % (1 << 8 * _BLOCK_BYTES)
        return Cipher(algorithms.AES(self._key), modes.CTR(counter.to_bytes(_BLOCK_BYTES))).encryptor().update(data)


class FileCache:
    """The part of the cache that belongs to `owner`, a user of one home."""

    def __init__(self, paths: Paths, owner: str) -> None:
        self._owner = owner.encode()
        self._folder, self._account = os.fspath(paths.state_dir / FOLDER), os.fspath(paths.run_dir / _ACCOUNT_FILE)

    def open(self, version: bytes, size_bytes: int, offset: int, end: int) -> CachedRange | None:
        """A range of the file that home calls `version`; None if that is larger than the cache.  Raises OSError."""
        with _locked_account(self._account) as account:
            if size_bytes > account.limit_bytes:
                return None
        secret = hmac.digest(account.key, b"%s %d %s" % (self._owner, size_bytes, version), "sha512")
        key, name = secret[:_BLOCK_BYTES], secret[-_BLOCK_BYTES:].hex()
        fd = _private(f"{self._folder}/{name}", os.O_RDWR)
        return CachedRange(fd, key, size_bytes, offset, end, self._take_room)

    def _take_room(self, size_bytes: int) -> bool:
        with _locked_account(self._account) as account:
            if account.left_bytes < size_bytes <= account.limit_bytes:
                kept_bytes = account.limit_bytes - max(size_bytes, account.limit_bytes // _FREED_PARTS)
                account.left_bytes = account.limit_bytes - _evict(self._folder, most_bytes=kept_bytes)
            if has_room := size_bytes <= account.left_bytes:
                account.left_bytes -= size_bytes
        return has_room


def renew_cache(paths: Paths, limit_bytes: int, memory_bytes: int, kept_s: float = KEPT_S) -> int:
    """Remove the files that were not used for `kept_s`, and return how large the cache may now be.  Raises OSError.

    `memory_bytes`: a further limit, if the state directory is a tmpfs.
    """
    (folder := paths.state_dir / FOLDER).mkdir(0o700, exist_ok=True)
    with _locked_account(paths.run_dir / _ACCOUNT_FILE) as account, contextlib.ExitStack() as opened:
        opened.callback(os.close, fd := os.open(folder, os.O_RDONLY))
        if file_system_of(fd) == file_system_named("tmpfs"):
            limit_bytes = min(limit_bytes, memory_bytes)
        used_bytes = _evict(folder, most_bytes=limit_bytes, kept_s=kept_s)
        account.limit_bytes = max(0, min(limit_bytes, (used_bytes + room_bytes(fd) - ROOM_BYTES) // 2))
        account.left_bytes = account.limit_bytes - used_bytes
    return account.limit_bytes


def has_no_room(paths: Paths) -> bool:
    """Whether the cache may take nothing.  Raises OSError."""
    return not _Account.parse((paths.run_dir / _ACCOUNT_FILE).read_bytes()).limit_bytes


def _evict(folder: str | os.PathLike[str], *, most_bytes: int, kept_s: float = KEPT_S) -> int:
    """Remove what was not used for `kept_s`, and the oldest beyond `most_bytes`.  Returns the bytes that stay."""
    with os.scandir(folder) as entries:
        files = [(entry.path, entry.stat()) for entry in entries]
    used_bytes = sum(512 * status.st_blocks for _, status in files)
    for path, status in sorted(files, key=lambda file: file[1].st_mtime_ns):
        if used_bytes > most_bytes or abs(time.time() - status.st_mtime) >= kept_s:
            os.unlink(path)
            used_bytes -= 512 * status.st_blocks
    return used_bytes


@dataclass
class _Account:
    key: bytes
    left_bytes: int = 0
    limit_bytes: int = 0

    @classmethod
    def parse(cls, stored: bytes) -> _Account:
        is_valid = len(stored) == _STORED_ACCOUNT.size
        return cls(*_STORED_ACCOUNT.unpack(stored)) if is_valid else cls(os.urandom(_KEY_BYTES))


@contextlib.contextmanager
def _locked_account(path: str | os.PathLike[str]) -> Iterator[_Account]:
    """Waits while another process has the account.  Stores its changes."""
    with open(path, "r+b", buffering=0, opener=_private) as file:
        fcntl.lockf(file, fcntl.LOCK_EX)
        yield (account := _Account.parse(file.read(_STORED_ACCOUNT.size)))
        os.pwrite(file.fileno(), _STORED_ACCOUNT.pack(account.key, account.left_bytes, account.limit_bytes), 0)


def _private(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_CREAT, 0o600)
