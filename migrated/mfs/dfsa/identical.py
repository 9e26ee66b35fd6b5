"""Directories that are the same on two nodes (openMosix's DFSA): a guest then takes them from its host's own disk.

Owns the process that knows their fingerprints, as long as the daemon needs it.  A fingerprint is over names, kinds,
owners, modes, sizes, times of change and links of everything below; what a program makes for itself (__pycache__) is
left out.  It is withdrawn the moment that anything changes there, and nobody believes those of a process that is gone.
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

from migrated.linux.syslog import log_to_syslog
from migrated.mfs.dfsa.tree_changes import TreeChanges

QUIET_S: Final = 5.0
"""Nothing may have changed for so long before a tree is looked at again."""
LOOK_AGAIN_S: Final = 3600.0
"""After so long everything is looked at again, for what is not heard of."""
MISSING_S: Final = 60.0
"""The same for a directory that is not there, or could not be watched."""
_LEFT_OUT: Final = "__pycache__"
_REST: Final = 8.0
"""Of the time spent looking, waits for the processor included: on a busy machine it takes nearly nothing."""
_LOOKING, _LISTENING = 19, 0  # nice values: who listens has to be heard at once
_log = logging.getLogger(__name__)


class IdenticalSpec(msgspec.Struct):
    """What the daemon tells the process."""

    directories: tuple[str, ...]
    run_dir: str


def fingerprints(run_dir: Path) -> dict[str, str]:
    """Digest of each directory that is known and unchanged on this node, by its path."""
    path = _file(run_dir)
    try:
        with open(path.with_suffix(".lock"), "rb") as lock:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
        return {}  # nobody looks after them
    except BlockingIOError:
        pass
    except OSError:
        return {}
    try:
        return msgspec.json.decode(path.read_bytes(), type=dict[str, str])
    except (OSError, msgspec.DecodeError):
        return {}


def identical(theirs: dict[str, str], ours: dict[str, str]) -> list[str]:
    """The directories that both have and that are the same."""
    return [path for path, digest in ours.items() if theirs.get(path) == digest]


class Fingerprints:
    """Those of one node, kept true and told to `path`."""

    def __init__(self, path: Path, directories: tuple[str, ...]) -> None:
        self._path = path
        self._directories = directories
        self._changes = TreeChanges(_LEFT_OUT)
        self._known: dict[str, str] = {}

    def keep(self) -> None:
        """Look at all directories, and again whenever they have changed.  Does not return."""
        self._tell()
        is_due = True
        while True:
            _run_at(_LOOKING)
            for top in self._directories:
                if is_due or top not in self._known:
                    self._look_at(top)
            _run_at(_LISTENING)
            are_known = len(self._known) == len(self._directories)
            has_changed = bool(self._hear(LOOK_AGAIN_S if are_known else MISSING_S))
            is_due = are_known and not has_changed
            while has_changed:
                has_changed = bool(self._hear(QUIET_S))

    def _look_at(self, top: str) -> None:
        try:
            digest = self._digest(top)
        except OSError as error:
            if error.errno == errno.ENOSPC:
                _log.warning("identical.not_watched", extra={"directory": top, "raise": "fs.inotify.max_user_watches"})
            self._changes.forget(top)
            return
        if digest:
            self._known[top] = digest
            self._tell()

    def _digest(self, top: str) -> str:
        """Empty when it has changed meanwhile.  Takes seconds; raises OSError."""
        digest, left = hashlib.blake2b(digest_size=16), [top]
        while left:
            began_s = time.monotonic()
            directory = left.pop()
            self._changes.add(directory, top)  # before it is read: what changes from here on is noticed
            with os.scandir(directory) as found:
                entries = sorted(found, key=lambda entry: entry.name)
            for entry in entries:
                if entry.name == _LEFT_OUT:
                    continue
                status = entry.stat(follow_symlinks=False)
                told = [entry.path[len(top) :], status.st_mode, status.st_uid, status.st_gid]
                if stat.S_ISDIR(status.st_mode):
                    left.append(entry.path)
                elif stat.S_ISLNK(status.st_mode):
                    told.append(os.readlink(entry.path))
                else:
                    told += [status.st_size, status.st_mtime_ns]
                digest.update(repr(told).encode())
            if top in self._hear(_REST * (time.monotonic() - began_s)):
                return ""
        return digest.hexdigest()

    def _hear(self, for_s: float) -> set[str]:
        """What has changed as soon as anything has; it is withdrawn by then."""
        changed = self._changes.wait(for_s)
        if changed & self._known.keys():
            self._known = {top: digest for top, digest in self._known.items() if top not in changed}
            self._tell()
        return changed

    def _tell(self) -> None:
        draft = self._path.with_suffix(f".{os.getpid()}")  # one that is just being ended may write, too
        draft.write_bytes(msgspec.json.encode(self._known))
        draft.rename(self._path)


def main() -> int:
    """Keep the fingerprints true until killed."""
    spec = msgspec.json.decode(sys.stdin.buffer.read(), type=IdenticalSpec)
    log_to_syslog("omdiscd-identical")
    _run_at(_LOOKING)
    sys.stdout.write(f"{os.getpid()}\n")
    sys.stdout.flush()
    path = _file(Path(spec.run_dir))
    with open(path.with_suffix(".lock"), "wb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # once an earlier one is gone
        Fingerprints(path, spec.directories).keep()
    return 0


def _run_at(nice: int) -> None:
    with contextlib.suppress(PermissionError):  # in a container that may not: it is just not as quick
        os.setpriority(os.PRIO_PROCESS, 0, nice)


@functools.cache
def _file(run_dir: Path) -> Path:
    return run_dir / "mfs" / "identical.json"
