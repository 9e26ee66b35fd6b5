"""Running one workload as an ordinary user, and judging how it ended."""

from __future__ import annotations

import itertools
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from subprocess import TimeoutExpired
from typing import NamedTuple

from omlab.node import Node
from omlab.process import PIPE
from tests.soak.workloads import FILES, Workload

HUNG_S = 420.0
"""A job takes seconds, and an outage at most half a minute."""
_numbers = itertools.count(1)


class Result(NamedTuple):
    """`status` is None for a job that hung."""

    status: int | None
    output: bytes
    errors: bytes

    def verdict(self, unmoved: Result) -> str:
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
                return Result(None, b"", listing.encode())
            finally:
                self.running.discard(process.pid)
            return Result(process.returncode, output, errors)

    @contextmanager
    def _directory(self) -> Iterator[str]:
        directory = f"/home/user/job{next(_numbers)}"
        self.home.run(["mkdir", directory], user="om")
        for file in FILES:
            self.home.path_of(f"{directory}/{file.name}").write_bytes(file.read_bytes())
        yield directory
        self.home.run(["rm", "-rf", directory], check=False)  # what a failed job has left running may still write there
