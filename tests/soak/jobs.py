"""Running one workload as an ordinary user, and judging how it ended."""

from __future__ import annotations

import itertools
import signal
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from subprocess import TimeoutExpired
from typing import NamedTuple

from omlab.node import Node
from omlab.process import PIPE
from tests.real.journey import tree_at
from tests.soak.workloads import FILES, Workload
from tests.support.recovery_lab import reported_losses

HUNG_S = 420.0
"""A job takes seconds, and an outage at most half a minute."""
_numbers = itertools.count(1)


class Result(NamedTuple):
    """`status` is None for a job that hung."""

    status: int | None
    output: bytes
    errors: bytes
    is_struck: bool = False
    """One of its processes was reported killed with its host, after which the job may do anything."""

    def verdict(self, unmoved: Result) -> str:
        if self.is_struck:
            return "killed"
        if self.status is None:
            return "hung"
        if self.status in (-signal.SIGKILL, 128 + signal.SIGKILL):
            return "lost"
        return "right" if (self.status, self.output) == (unmoved.status, unmoved.output) else "wrong"


class Jobs:
    """The jobs of one home node; `running` has the PID of each one's shell."""

    def __init__(self, home: Node) -> None:
        self.home = home
        self.running: set[int] = set()
        self._exposed: defaultdict[int, set[int]] = defaultdict(set)

    def note_crash(self) -> None:
        """Remember the processes that each job has now."""
        for shell in sorted(self.running):
            self._exposed[shell] |= {pid for pid, _ in tree_at(self.home, shell)}

    def end_struck(self) -> None:
        """Kill the jobs that have lost a process: a pool would wait for it for ever."""
        for shell in filter(self._is_struck, sorted(self.running)):
            self.home.run(["kill", "-KILL", "--", f"-{shell}"], check=False)

    def _is_struck(self, shell: int) -> bool:
        return bool(self._exposed[shell] and self._exposed[shell] & reported_losses(self.home).keys())

    def run(self, workload: Workload) -> Result:
        argv = ["bash", "-e", "-o", "pipefail", "-c", workload.script]
        with (
            self._directory() as directory,
            self.home.popen(argv, user="om", directory=directory, stdout=PIPE, stderr=PIPE) as process,
        ):
            self.running.add(process.pid)
            try:
                output, errors = process.communicate(timeout_s=HUNG_S)
            except TimeoutExpired:
                listing = self.home.run(["mps", "-e", "-o", "pid,ppid,stat,wchan:20,args"], check=False).stdout
                self.home.run(["pkill", "-KILL", "--session", str(process.pid)], check=False)
                return Result(None, b"", listing.encode(), self._is_struck(process.pid))
            finally:
                self.running.discard(process.pid)
            return Result(process.returncode, output, errors, self._is_struck(process.pid))

    @contextmanager
    def _directory(self) -> Iterator[str]:
        directory = f"/home/user/job{next(_numbers)}"
        self.home.run(["mkdir", directory], user="om")
        for file in FILES:
            self.home.path_of(f"{directory}/{file.name}").write_bytes(file.read_bytes())
        yield directory
        self.home.run(["rm", "-rf", directory], check=False)  # what a failed job has left running may still write there
