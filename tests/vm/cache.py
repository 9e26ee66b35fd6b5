"""The directory in which images and packages outlive a run. Several checkouts may use one at the same time."""

import contextlib
import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

HERE = Path(__file__).resolve().parent
CHECKOUT = HERE.parents[1]
CACHE = Path(os.environ.get("OPENMOSIX_VM_CACHE") or CHECKOUT / ".vm").resolve()


class HarnessError(Exception):
    """The harness could not build, start or reach a machine."""


def digest(*parts: bytes | str) -> str:
    """A short name for these contents."""
    whole = hashlib.sha256()
    for part in parts:
        whole.update(hashlib.sha256(part.encode() if isinstance(part, str) else part).digest())
    return whole.hexdigest()[:10]


@contextlib.contextmanager
def locked(name: str) -> Iterator[None]:
    """Wait until no other run works on `name`."""
    (CACHE / "locks").mkdir(parents=True, exist_ok=True)
    with open(CACHE / "locks" / name, "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def cached(name: str, build: Callable[[Path], object]) -> Path:
    """The entry `name`. If it is missing, `build` makes it at the path it is given; half a result is never seen."""
    entry, partial = CACHE / name, CACHE / f"partial-{name}"
    with locked(name):
        if not entry.exists():
            print(f"vm: building {entry}", file=sys.stderr, flush=True)
            remove(partial)
            build(partial)
            partial.rename(entry)
        os.utime(entry)
    return entry


def by_last_use(pattern: str) -> list[Path]:
    """The entries that match, the most recently used first."""
    return sorted(CACHE.glob(pattern), key=lambda entry: entry.stat().st_mtime, reverse=True)


def prune(pattern: str, keep: int) -> None:
    """Remove all but the most recently used. A machine that runs from a removed image keeps it open."""
    for entry in by_last_use(pattern)[keep:]:
        remove(entry)


def remove(path: Path) -> None:
    if path.is_dir():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)


def call(*command: str | Path) -> str:
    """Run a command on this machine and return its output; raises HarnessError with the end of it."""
    done = subprocess.run(
        command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, errors="replace"
    )
    if done.returncode:
        raise HarnessError(
            f"{' '.join(map(str, command))}\nended with status {done.returncode}:\n{done.stdout[-4000:]}"
        )
    return done.stdout
