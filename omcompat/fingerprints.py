"""The fingerprints of directory trees, which releases 0.1.0 and 0.2.0 had as public names.

openMosix does not use them.
"""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import os
import select
import stat
import sys
import time
from pathlib import Path

import msgspec

from migrated.linux import fs_syscalls

QUIET_S, RESCAN_S, MISSING_S = 5.0, 3600.0, 60.0
_IN_SELF, _IN_IGNORED = 0xC00, 0x8000


class IdenticalSpec(msgspec.Struct):
    """What `main` reads from its standard input."""

    directories: tuple[str, ...]
    run_dir: str


class TreeChanges:
    """Watches trees with inotify, each identified by its top directory.  Entries named `unheeded` are ignored."""

    def __init__(self, unheeded: str) -> None:
        self._ignored = os.fsencode(unheeded)
        self._fd = fs_syscalls.inotify_init(os.O_NONBLOCK | os.O_CLOEXEC)
        self._tops: dict[int, str] = {}

    def close(self) -> None:
        os.close(self._fd)

    def add(self, directory: str, top: str) -> None:
        self._tops[fs_syscalls.inotify_add_watch(self._fd, directory, fs_syscalls.DIRECTORY_EVENTS | _IN_SELF)] = top

    def forget(self, top: str) -> None:
        self._tops = {watch: one for watch, one in self._tops.items() if one != top}

    def wait(self, for_s: float | None) -> set[str]:
        """Wait up to `for_s` seconds for a change.  Returns the trees that have changed since the last call."""
        until_s = None if for_s is None else time.monotonic() + for_s
        changed: set[str] = set()
        while not changed and select.select([self._fd], [], [], until_s and max(0, until_s - time.monotonic()))[0]:
            for watch, mask, name in fs_syscalls.inotify_events(self._fd):
                if watch < 0:  # the event queue overflowed
                    changed.update(self._tops.values())
                elif watch in self._tops and not mask & _IN_IGNORED and name != self._ignored:
                    changed.add(self._tops[watch])
        return changed


class Fingerprints:
    """Publishes in the file `path` a digest of the names and attributes in each tree, except in __pycache__."""

    def __init__(self, path: Path, directories: tuple[str, ...]) -> None:
        self._path, self._directories = path, directories
        self._changes = TreeChanges("__pycache__")

    def keep(self) -> None:
        """Scan the trees, and withdraw a digest while its tree changes.  Does not return."""
        while True:
            known = {}
            for top in self._directories:
                with contextlib.suppress(OSError):  # such a tree has no fingerprint
                    known[top] = self._digest(top)
            self._publish(known)
            changed = self._changes.wait(RESCAN_S if len(known) == len(self._directories) else MISSING_S)
            while changed:
                known = {top: digest for top, digest in known.items() if top not in changed}
                self._publish(known)
                changed = self._changes.wait(QUIET_S)

    def _digest(self, top: str) -> str:
        digest, left = hashlib.blake2b(digest_size=16), [top]
        while left:
            self._changes.add(directory := left.pop(), top)
            for path in (os.path.join(directory, name) for name in sorted({*os.listdir(directory)} - {"__pycache__"})):
                status = os.lstat(path)
                fields = [path[len(top) :], status.st_mode, status.st_uid, status.st_gid]
                if stat.S_ISDIR(status.st_mode):
                    left.append(path)
                else:
                    fields += [os.readlink(path)] if os.path.islink(path) else [status.st_size, status.st_mtime_ns]
                digest.update(repr(fields).encode())
        return digest.hexdigest()

    def _publish(self, known: dict[str, str]) -> None:
        draft = self._path.with_suffix(f".{os.getpid()}")
        draft.write_bytes(msgspec.json.encode(known))
        draft.rename(self._path)


def fingerprints(run_dir: Path) -> dict[str, str]:
    """The current fingerprint of each directory, by path.  Empty unless `main` is running."""
    with contextlib.suppress(FileNotFoundError), open(run_dir / "mfs/identical.lock", "rb") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return msgspec.json.decode((run_dir / "mfs/identical.json").read_bytes(), type=dict[str, str])
    return {}


def identical(theirs: dict[str, str], ours: dict[str, str]) -> list[str]:
    """The directories that have the same fingerprint on both nodes."""
    return [path for path, digest in ours.items() if theirs.get(path) == digest]


def main() -> int:
    """Maintain the fingerprints until killed."""
    spec = msgspec.json.decode(sys.stdin.buffer.read(), type=IdenticalSpec)
    os.write(1, b"%d\n" % os.getpid())
    with open(Path(spec.run_dir, "mfs/identical.lock"), "wb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        Fingerprints(Path(spec.run_dir, "mfs/identical.json"), spec.directories).keep()
    return 0
