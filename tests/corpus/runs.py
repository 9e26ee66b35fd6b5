"""Runs an entry as the ordinary user of a virtual node, and reads its results."""

import hashlib
import os
import select
import shutil
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

import msgspec

from omlab.cluster import Cluster
from omlab.node import Node
from omlab.node_root import ORDINARY_HOME, ORDINARY_USER
from omlab.process import NodeProcess
from tests.corpus.entries import Entry

_DIRECTORY = f"{ORDINARY_HOME}/corpus"
_LOG, _TIMES = "/tmp/corpus.log", "/tmp/corpus.times"
ENVIRONMENT = {"PATH": "/usr/bin:/bin", "LANG": "C.UTF-8", "LC_ALL": "C.UTF-8", "TERM": "dumb"}

Companion = Callable[[NodeProcess, Callable[[], bool]], None]
"""Is given the entry's shell, and returns once the function says that the run is over."""


class Run(msgspec.Struct):
    """`status` is None if the deadline passed.  `files` has the SHA-256 of each result."""

    status: int | None
    files: dict[str, str]
    wall_s: float
    cpu_s: float

    def difference(self, right: Run) -> str:
        """How this run differs from the right one; "" if it does not."""
        if self.status != right.status:
            return "the deadline passed" if self.status is None else f"exit status {self.status}"
        names = sorted(self.files.keys() | right.files.keys())
        return ", ".join(name for name in names if self.files.get(name) != right.files.get(name))


def nodes(count: int, name: str) -> Cluster:
    """Nodes without daemons, with differing /usr and one processor each.  Home does not share its processor."""
    home, *others = map(str, sorted(os.sched_getaffinity(0)))
    cores = [home, *(others or [home]) * count][:count]
    return Cluster(count, name=name, start_daemon=False, cores=cores, different_usr=True, real_time=True)


def has_ended(process: NodeProcess, within_s: float) -> bool:
    """Wait for so long for the end of the process.  Unlike its own methods, this may be used by several threads."""
    return bool(select.select([process], [], [], within_s)[0])


def _wait(process: NodeProcess, is_running: Callable[[], bool]) -> None:
    while is_running():
        has_ended(process, 1.0)


def run(home: Node, entry: Entry, inputs: list[Path], deadline_s: float, accompany: Companion = _wait) -> Run:
    """Run the entry with a copy of `inputs`.  Blocks until it has ended or the deadline has passed."""
    _prepare(home, entry, inputs)
    timed = f'TIMEFORMAT="%U %S"; {{ time bash -eo pipefail -c "$0" 2>&1; }} 2>{_TIMES}'
    began = time.monotonic()
    options = {"user": ORDINARY_USER, "directory": _DIRECTORY, "environment": ENVIRONMENT, "stdout": _LOG}
    with home.popen(["bash", "-c", timed, entry.script], **options) as process:
        accompany(process, lambda: not has_ended(process, 0) and time.monotonic() < began + deadline_s)
        status = process.poll()
    wall_s = time.monotonic() - began
    files = {path.name: hashlib.sha256(path.read_bytes()).hexdigest() for path in _results(home).iterdir()}
    cpu_s = sum(map(float, home.path_of(_TIMES).read_text().split())) if status == 0 else 0.0
    return Run(status, files, wall_s, cpu_s)


def output(home: Node) -> str:
    """What the last run has printed."""
    return home.path_of(_LOG).read_text(errors="replace")


def keep(home: Node, directory: Path) -> None:
    """Copy the output and the results of the last run out of the node."""
    shutil.rmtree(directory, ignore_errors=True)
    shutil.copytree(_results(home), directory / "out")
    (directory / "output.log").write_text(output(home))


def _results(home: Node) -> Path:
    return home.path_of(f"{_DIRECTORY}/out")


def _prepare(home: Node, entry: Entry, inputs: list[Path]) -> None:
    home.run(["sh", "-c", f"rm -rf {_DIRECTORY} {_LOG} && mkdir -p {_DIRECTORY}/out"], user=ORDINARY_USER)
    for file in inputs:
        shutil.copyfile(file, home.path_of(f"{_DIRECTORY}/{file.name}"))
    if state := [path for name in entry.state if (path := Path("/var/lib", name)).exists()]:
        subprocess.run(["cp", "-a", *state, home.path_of("/var/lib")], check=True)
