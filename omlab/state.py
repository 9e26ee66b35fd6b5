"""The on-disk state of running clusters, below OMLAB_DIR (default /run/omlab).

Each cluster has a directory with lab.json (keeper and nodes), one request socket per node, and the mount point for the
nodes' roots. Every PID is stored with its start time, so a reused PID is never mistaken for one of ours.
"""

import fcntl
import json
import os
import re
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from pathlib import Path

from omprotocol.proc_stat import ProcStat

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,40}")


def base() -> Path:
    """Directory of all clusters."""
    return Path(os.environ.get("OMLAB_DIR", "/run/omlab"))


def lab_directory(name: str) -> Path:
    """Return the directory of one cluster. Raises ValueError for an invalid name."""
    if not _NAME.fullmatch(name):
        raise ValueError(f"{name!r} is no name for a cluster: letters, digits, - and _, at most 41")
    return base() / name


@dataclass(frozen=True)
class LabProcess:
    """A process identity that is safe against PID reuse: PID and start time in clock ticks since boot."""

    pid: int
    start_ticks: int

    @classmethod
    def of(cls, pid: int) -> LabProcess:
        """The process that has this PID now. Raises ProcessLookupError when there is none."""
        return cls(pid, _start_ticks(pid))

    def runs(self) -> bool:
        """Whether the process still exists and is not a zombie."""
        try:
            return _start_ticks(self.pid) == self.start_ticks
        except ProcessLookupError:
            return False


def _start_ticks(pid: int) -> int:
    try:
        fields = ProcStat.read(pid)
    except OSError as error:
        raise ProcessLookupError(f"no process {pid}") from error
    if fields.state in "ZX":
        raise ProcessLookupError(f"process {pid} has ended")
    return fields.start_ticks


@dataclass(frozen=True)
class Lab:
    """A running cluster: its keeper, each node's init by node number, and whether it outlives its creator."""

    name: str
    keeper: LabProcess
    nodes: dict[int, LabProcess]
    detached: bool

    def save(self) -> None:
        """Write lab.json atomically."""
        directory = lab_directory(self.name)
        text = json.dumps(asdict(self))
        (directory / "lab.json.new").write_text(text)
        (directory / "lab.json.new").replace(directory / "lab.json")


def load(name: str) -> Lab | None:
    """Load a cluster's record, whether or not it still runs. Returns None if it is missing or unreadable."""
    try:
        raw = json.loads((lab_directory(name) / "lab.json").read_text())
        nodes = {int(number): LabProcess(**process) for number, process in raw["nodes"].items()}
        return Lab(raw["name"], LabProcess(**raw["keeper"]), nodes, raw["detached"])
    except OSError, ValueError, KeyError, TypeError:
        return None


def names() -> list[str]:
    """Return the names of all clusters that have a directory, running or not."""
    try:
        return sorted(path.name for path in base().iterdir() if path.is_dir() and _NAME.fullmatch(path.name))
    except FileNotFoundError:
        return []


def remove(name: str) -> None:
    """Remove the cluster's directory, and the base directory if this was the last cluster."""
    with locked():
        shutil.rmtree(lab_directory(name), ignore_errors=True)


@contextmanager
def locked() -> Iterator[None]:
    """Hold the lock for creating or removing a cluster directory. Afterwards, remove the base directory if empty."""
    base().mkdir(parents=True, exist_ok=True)
    descriptor = os.open(base().parent, os.O_RDONLY | os.O_CLOEXEC)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        base().mkdir(parents=True, exist_ok=True)
        yield
        try:
            base().rmdir()
        except OSError:
            pass
    finally:
        os.close(descriptor)
