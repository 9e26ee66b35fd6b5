"""One job on its home node, with the user who starts it, reads its notices, and ends it if they say so."""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import signal
import tempfile
import time
import zlib
from pathlib import Path

from omlab.node_root import ORDINARY_UID, ORDINARY_USER
from omlab.process import NodeProcess
from tests.soak.combinations.jobs.bystander import Bystander
from tests.soak.combinations.jobs.combination import BALANCED, Combination
from tests.soak.combinations.jobs.events import EVENTS, SIGNALS, move
from tests.soak.combinations.jobs.oracle import Outcome, differences
from tests.soak.combinations.jobs.program.starters import WORKERS, Order, worker_pids
from tests.soak.combinations.jobs.program.tasks import TASKS, lines_of
from tests.soak.combinations.jobs.program.trees import COPY, TREES
from tests.soak.combinations.plans import Step
from tests.soak.combinations.stage import PATIENCE_S, Stage
from tests.soak.combinations.work import Work
from tests.support.fault_lab import PYTHON
from tests.support.placed_lab import send_signal

_STUCK_AFTER_S = 5.0
"""How long a job that has lost a worker, or got a signal, is given to end by itself."""


class RunningJob(Work):
    def __init__(self, stage: Stage, top: str, plan: Combination) -> None:
        super().__init__(stage, top)
        self._plan, self._directory = plan, top
        self.is_balanced = plan.way == BALANCED
        if self.is_balanced:
            self.open_gate("compute")
        self._crashed: set[int] = set()
        self._signalled: list[int] | None = None
        """After a signal, the workers that it must end."""
        self._stuck_at: float | None = None
        shutil.copytree(Path(__file__).with_name("program"), self.top / "program")
        for name in ("workers", "shared"):
            (self.top / name).mkdir()
        (self.top / "messages").touch()
        for path in self.top.rglob("*"):
            os.chown(path, ORDINARY_UID, ORDINARY_UID)
        self._in_tmp = stage.home.path_of(f"/tmp/bystander-{self.top.parent.name}-{self.top.name}")
        prefix = f"mosrun -F -{stage.host.number}" if plan.way == "placed" else ""
        order = Order(plan.starter, plan.task, plan.tree, plan.ending, plan.caller, plan.memory, prefix)
        self._process = self._start(*plan.prefix, PYTHON, "-m", "program.starters", *order)
        self.pid = self._process.pid
        self.bystander = Bystander((ORDINARY_UID, ORDINARY_UID), self.top / "bystander", self._in_tmp)

    def _start(self, *argv: str) -> NodeProcess:
        output = {"stdout": f"{self._directory}/messages", "stderr": "stdout"}
        return self.stage.home.popen(list(argv), user=ORDINARY_USER, directory=self._directory, **output)

    def run_command(self, *argv: str) -> bool:
        """Run a command as the job's user.  Returns whether it has succeeded."""
        options = {"user": ORDINARY_USER, "directory": self._directory, "timeout_s": PATIENCE_S}
        done = self.stage.home.run(list(argv), check=False, **options)
        self.stage.note(f"{' '.join(argv)}: status {done.returncode} {done.stderr.strip()}")
        return done.returncode == 0

    def restart(self, *argv: str) -> None:
        """Wait for the end of the job's processes, and have this command continue it."""
        self.stage.until(lambda: self.has_ended() and not self.workers(), "the end of the saved job")
        self._process.close()
        progress = len(self._done())
        self._process = self._start(*argv)
        self.counts = True
        self.stage.until(lambda: len(self._done()) > progress or self.is_over(), "the restarted job")

    def workers(self) -> dict[int, str]:
        """The balancer may choose any process of the job."""
        pids = self._processes() if self.is_balanced else worker_pids(self.top)
        return {pid: self._plan.way for pid in pids if self.stage.is_alive(pid)}

    def ready_workers(self) -> list[int]:
        ready = [pid for pid in worker_pids(self.top) if (self.top / f"workers/{pid}/ready").exists()]
        return list(filter(self.stage.is_alive, ready))

    def process_groups(self) -> set[int]:
        groups = set()
        for pid in self._processes():
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it has ended
                groups.add(int(self.stage.home.path_of(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[2]))
        return groups

    def note_signal(self, workers: list[int]) -> None:
        self._signalled = workers
        self.stage.signalled.update(workers)

    def open_gate(self, name: str) -> None:
        """After a signal "end" stays shut, or a worker that the signal has missed would end all the same."""
        if name != "end" or self._signalled is None:
            super().open_gate(name)

    def has_started(self) -> bool:
        return len(list(self.top.glob("workers/*/ready"))) > WORKERS or self.is_over()

    def move_away(self) -> None:
        if self._plan.way == "moved":
            self.counts |= move(self)

    def has_output(self) -> bool:
        return bool(self._done()) or self.is_over()

    def take(self, step: Step) -> None:
        if step.action not in SIGNALS:  # which come from another thread
            self.bystander.work()
        if not self.has_ended() and not self._lost() and self._signalled is None:
            if step.action in EVENTS:  # a crash does not explain the loss of a recovered worker
                self._crashed.intersection_update(self.away())
            has_effect = (EVENTS | SIGNALS)[step.action](self)
            self.stage.tally.events[step.action + " in vain" * (not has_effect)] += 1
            self.counts |= bool(self.away())

    def note_crash(self) -> None:
        self._crashed.update(self.away() if self._plan.way == "moved" else self.workers())

    def crashed(self) -> set[int]:
        return self._crashed

    def was_killed(self, pid: int) -> bool:
        return pid in self._lost() or self._signalled is not None

    def is_over(self) -> bool:
        """A dead worker can leave its pool stuck, or its lock file behind.  Its user then kills the job."""
        if self._lost() if self._signalled is None else not any(map(self.stage.is_alive, self._signalled)):
            self._stuck_at = self._stuck_at or time.monotonic() + _STUCK_AFTER_S
            if time.monotonic() > self._stuck_at:
                self._kill()
        return self.has_ended() and not self.workers()

    def has_ended(self) -> bool:
        return self._process.poll() is not None

    def messages(self) -> list[str]:
        return lines_of("messages", self.top)

    def _lost(self) -> frozenset[int]:
        reported = map(int, re.findall(r"process\.lost pid=(\d+)", self.stage.log(self.stage.home)))
        lost = frozenset({*reported, *self.stage.given_up})
        return lost if self.is_balanced else lost.intersection(worker_pids(self.top))

    def _done(self) -> list[str]:
        return lines_of("done", self.top) + lines_of("workers/*/done", self.top)

    def differences(self) -> list[str]:
        with tempfile.TemporaryDirectory() as copy:  # SQLite cannot follow a path into a node
            for name in ("workers", "shared"):
                shutil.copytree(self.top / name, Path(copy, name), symlinks=True, ignore=_fifos)
            found = TASKS[self._plan.task].found(Path(copy))
        copied = [line for path in self.top.glob(f"workers/*/{COPY}") for line in _unpacked(path)]
        outcome = Outcome(
            self._process.wait(),
            self._done(),
            found,
            copied if TREES[self._plan.tree].copies else None,
            self.messages(),
            self._lost(),
            frozenset(self._crashed),
            self._signalled is not None,
        )
        return differences(outcome) + self.bystander.differences()

    def _processes(self) -> list[int]:
        """Finds them by their directory, since a restart changes their session."""
        home, found = self.stage.home, []
        for pid in home.processes():
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it has ended
                if home.path_of(f"/proc/{pid}/cwd").readlink().is_relative_to(self._directory):
                    found.append(pid)
        return found

    def _kill(self) -> None:
        for pid in self._processes():
            send_signal(self.stage.home, pid, signal.SIGKILL)

    def close(self) -> None:
        self._kill()
        self._process.close()
        shutil.rmtree(self._in_tmp)


def _fifos(directory: str, names: list[str]) -> list[str]:
    return [name for name in names if Path(directory, name).is_fifo()]


def _unpacked(path: Path) -> list[str]:
    """Unlike the module gzip, it also reads what a killed gzip has left."""
    stream = zlib.decompressobj(16 + zlib.MAX_WBITS)
    return (stream.decompress(path.read_bytes()) + stream.unused_data).decode(errors="replace").splitlines()
