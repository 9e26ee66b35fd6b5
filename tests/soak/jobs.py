"""Running one workload as an ordinary user, and judging how it ended."""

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
from tests.support.clusters import ask
from tests.support.recovery_lab import needs_consent, reported_losses

HUNG_S = 420.0
"""A job takes seconds, and an outage at most half a minute."""
_DESCRIBE_HANG = """
mps -e -o pid,ppid,stat,wchan:20,args
for pid in $(pgrep --session $1); do timeout 60 migrate $pid home; done
for pid in $(pgrep --session $1); do echo $pid: $(cat /proc/$pid/wchan /proc/$pid/syscall); ls -l /proc/$pid/fd; done
ss --unix --processes
"""
"""Brings the job home, since a deputy does not show what its body waits for."""
_BASH = "bash", "-e", "-o", "pipefail", "-c"
_numbers = itertools.count(1)


class Result(NamedTuple):
    """`status` is None for a job that hung."""

    status: int | None
    output: bytes
    errors: bytes
    is_struck: bool = False
    """One of its processes was reported killed with its host, or waited for consent to an inexact recovery and was
    killed for that.  The job may then do anything but lose files."""
    damage: str = ""
    """What is wrong with the files of such a job."""

    def verdict(self, unmoved: Result) -> str:
        if self.damage:
            return "damaged"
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
        self._given_up: set[int] = set()

    def note_crash(self) -> None:
        """Remember the processes that each job has now."""
        for shell in sorted(self.running):
            self._exposed[shell] |= {pid for pid, _ in tree_at(self.home, shell)}

    def end_struck(self) -> None:
        """Kill the jobs that have lost a process, or have one that waits for consent after a crash.

        A pool would wait for ever, and the results of an inexact recovery could not be judged.
        """
        self._given_up |= {row["pid"] for row in ask(self.home, "process.list")["processes"] if needs_consent(row)}
        for shell in filter(self._is_struck, sorted(self.running)):
            self.home.run(["kill", "-KILL", "--", f"-{shell}"], check=False)

    def _is_struck(self, shell: int) -> bool:
        exposed = self._exposed[shell]
        return bool(exposed and exposed & (self._given_up | reported_losses(self.home).keys()))

    def run(self, workload: Workload) -> Result:
        with self._directory() as directory:
            self.home.run(["nomig", *_BASH, workload.prepare], user="om", directory=directory, timeout_s=HUNG_S)
            result = self._run(workload, directory)
            return result._replace(damage=self._damage(workload, directory)) if result.is_struck else result

    def _run(self, workload: Workload, directory: str) -> Result:
        argv = [*_BASH, workload.script]
        with self.home.popen(argv, user="om", directory=directory, stdout=PIPE, stderr=PIPE) as process:
            self.running.add(process.pid)
            try:
                output, errors = process.communicate(timeout_s=HUNG_S)
            except TimeoutExpired:
                listing = self.home.run(["sh", "-c", _DESCRIBE_HANG, "sh", str(process.pid)], check=False).stdout
                self.home.run(["pkill", "-KILL", "--session", str(process.pid)], check=False)
                return Result(None, b"", listing.encode(), self._is_struck(process.pid))
            finally:
                self.running.discard(process.pid)
            return Result(process.returncode, output, errors, self._is_struck(process.pid))

    def _damage(self, workload: Workload, directory: str) -> str:
        for file in FILES:
            copy = self.home.path_of(f"{directory}/{file.name}")
            if not copy.exists() or copy.read_bytes() != file.read_bytes():
                return f"{file.name} has changed"
        argv = ["nomig", *_BASH, workload.check]
        check = self.home.run(argv, user="om", directory=directory, check=False, timeout_s=HUNG_S)
        return f"its check has failed: {check.stdout}{check.stderr}" if check.returncode else ""

    @contextmanager
    def _directory(self) -> Iterator[str]:
        directory = f"/home/user/job{next(_numbers)}"
        self.home.run(["mkdir", directory], user="om")
        for file in FILES:
            self.home.path_of(f"{directory}/{file.name}").write_bytes(file.read_bytes())
        yield directory
        self.home.run(["rm", "-rf", directory], check=False)  # what a failed job has left running may still write there
