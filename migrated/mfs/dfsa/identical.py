"""Fingerprints of directory trees, for DFSA: a guest reads a tree from its host's disk if it is identical to home's.

A helper process of the daemon maintains the fingerprints. Each covers the names, types, owners, modes, sizes,
modification times and link targets in a tree, except __pycache__. A fingerprint is withdrawn as soon as its tree
changes, and all are ignored once the helper has exited.

A second fingerprint covers the inode numbers too. It matches on nodes whose disks were cloned block by block. For /usr,
the first covers them as well: with other inode numbers, every stat(2) there would have to be emulated, which costs more
than taking the names from home and the contents from the host's equal files (mfs/client/host_copies.py).
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import functools
import hashlib
import logging
import os
import stat
import sys
import time
from pathlib import Path
from typing import Final

import msgspec

from migrated.linux.cached_stat import size_and_mtime
from migrated.linux.syslog import log_to_syslog
from migrated.mfs.dfsa.tree_changes import TreeChanges
from migrated.mfs.protocol.content_digests import SYSTEM_TREE

QUIET_S: Final = 5.0
"""A changed tree is scanned again after this long without further changes."""
RESCAN_S: Final = 3600.0
"""Interval of full rescans, which catch the changes that inotify misses."""
MISSING_S: Final = 60.0
"""Retry interval for a directory that is missing or could not be watched."""
_EXCLUDED: Final = "__pycache__"
_INODES_SUFFIX: Final = ".inodes.json"
_PAUSE_FACTOR: Final = 8.0
"""The scan pauses for this multiple of the wall time it has used, so it takes almost no CPU on a busy machine."""
_SCAN_NICE, _WATCH_NICE = 19, 0  # the watcher must react to a change at once
_log = logging.getLogger(__name__)


class IdenticalSpec(msgspec.Struct):
    """The configuration that the daemon passes to the helper process."""

    directories: tuple[str, ...]
    run_dir: str


def fingerprints(run_dir: Path) -> dict[str, str]:
    """The current fingerprint of each directory on this node, by path. Empty if the helper is not running."""
    return _read(_file(run_dir), ".json")


def inode_fingerprints(run_dir: Path) -> dict[str, str]:
    """Like `fingerprints`, including the inode numbers. Only for trees that lie on one device."""
    return _read(_file(run_dir), _INODES_SUFFIX)


def _read(path: Path, suffix: str) -> dict[str, str]:
    try:
        with open(path.with_suffix(".lock"), "rb") as lock:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
        return {}  # the helper does not hold its lock, so the file is stale
    except BlockingIOError:
        pass
    except OSError:
        return {}
    try:
        return msgspec.json.decode(path.with_suffix(suffix).read_bytes(), type=dict[str, str])
    except (OSError, msgspec.DecodeError):
        return {}


def identical(theirs: dict[str, str], ours: dict[str, str]) -> list[str]:
    """The directories that have the same fingerprint on both nodes."""
    return [path for path, digest in ours.items() if theirs.get(path) == digest]


class Fingerprints:
    """Keeps this node's fingerprints up to date and publishes them in the file `path`."""

    def __init__(self, path: Path, directories: tuple[str, ...]) -> None:
        self._path = path
        self._directories = directories
        self._changes = TreeChanges(_EXCLUDED)
        self._known: dict[str, str] = {}
        self._inodes: dict[str, str] = {}

    def keep(self) -> None:
        """Scan all directories, and rescan each when it changes. Does not return."""
        self._publish()
        is_due = True
        while True:
            _run_at(_SCAN_NICE)
            for top in self._directories:
                if is_due or top not in self._known:
                    self._scan(top)
            _run_at(_WATCH_NICE)
            are_known = len(self._known) == len(self._directories)
            has_changed = bool(self._wait_for_changes(RESCAN_S if are_known else MISSING_S))
            is_due = are_known and not has_changed
            while has_changed:
                has_changed = bool(self._wait_for_changes(QUIET_S))

    def _scan(self, top: str) -> None:
        try:
            digest = self._digest(top)
        except OSError as error:
            if error.errno == errno.ENOSPC:
                _log.warning("identical.not_watched", extra={"directory": top, "raise": "fs.inotify.max_user_watches"})
            self._changes.forget(top)
            return
        if digest:
            self._known[top] = digest
            self._publish()

    def _digest(self, top: str) -> str:
        """Compute a tree's fingerprint; empty if the tree changed meanwhile. Takes seconds; raises OSError."""
        digest, left = hashlib.blake2b(digest_size=16), [top]
        status = os.stat(top)
        inodes, devices = hashlib.blake2b(b"%d " % status.st_ino, digest_size=16), {status.st_dev}
        while left:
            began_s = time.monotonic()
            directory = left.pop()
            self._changes.add(directory, top)  # watch before reading, so that no change is missed
            with os.scandir(directory) as found:
                entries = sorted(found, key=lambda entry: entry.name)
            for entry in entries:
                if entry.name == _EXCLUDED:
                    continue
                status = entry.stat(follow_symlinks=False)
                fields = [entry.path[len(top) :], status.st_mode, status.st_uid, status.st_gid]
                if stat.S_ISDIR(status.st_mode):
                    left.append(entry.path)
                elif stat.S_ISLNK(status.st_mode):
                    fields.append(os.readlink(entry.path))
                else:
                    fields += size_and_mtime(status)
                digest.update(repr(fields).encode())
                inodes.update(b"%d " % status.st_ino)
                devices.add(status.st_dev)
            if top in self._wait_for_changes(_PAUSE_FACTOR * (time.monotonic() - began_s)):
                return ""
        self._inodes[top] = digest.hexdigest() + inodes.hexdigest() if len(devices) == 1 else ""
        return digest.hexdigest() + (inodes.hexdigest() if top == SYSTEM_TREE else "")

    def _wait_for_changes(self, for_s: float) -> set[str]:
        """Wait up to `for_s` for changes, withdraw the fingerprints of the changed trees, and return those trees."""
        changed = self._changes.wait(for_s)
        if changed & self._known.keys():
            self._known = {top: digest for top, digest in self._known.items() if top not in changed}
            self._publish()
        return changed

    def _publish(self) -> None:
        draft = self._path.with_suffix(f".{os.getpid()}")  # an exiting predecessor may still be writing too
        inodes = {top: self._inodes[top] for top in self._known if self._inodes[top]}
        for path, content in ((self._path.with_suffix(_INODES_SUFFIX), inodes), (self._path, self._known)):
            draft.write_bytes(msgspec.json.encode(content))
            draft.rename(path)


def main() -> int:
    """Maintain the fingerprints until killed."""
    spec = msgspec.json.decode(sys.stdin.buffer.read(), type=IdenticalSpec)
    log_to_syslog("omdiscd-identical")
    _run_at(_SCAN_NICE)
    sys.stdout.write(f"{os.getpid()}\n")
    sys.stdout.flush()
    path = _file(Path(spec.run_dir))
    with open(path.with_suffix(".lock"), "wb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # waits for a predecessor to exit
        Fingerprints(path, spec.directories).keep()
    return 0


def _run_at(nice: int) -> None:
    with contextlib.suppress(PermissionError):  # denied in some containers; changes are then noticed later
        os.setpriority(os.PRIO_PROCESS, 0, nice)


@functools.cache
def _file(run_dir: Path) -> Path:
    return run_dir / "mfs" / "identical.json"
