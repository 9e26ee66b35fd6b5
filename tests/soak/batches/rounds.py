"""Plays a round: runs its batches on one host, injects its faults, and judges the results."""

from __future__ import annotations

import contextlib
import itertools
import re
import shutil
import signal
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

from omlab.node import DAEMON_LOG, Node
from omlab.node_root import CHECKOUT, ORDINARY_HOME
from omprotocol.errors import MosixError
from tests.soak.batches.batch import RunningBatch, WorkerRun
from tests.soak.batches.oracle import differences
from tests.soak.batches.plans import RoundPlan, Step
from tests.support.clusters import ask, map_states
from tests.support.placed_lab import processes_named, send_signal
from tests.support.recovery_lab import crash, needs_consent

_PATIENCE_S = 180.0
_FIRST_POLL_S, _LAST_POLL_S = 0.05, 1.0
_KEPT = CHECKOUT / "build" / "batches"
_numbers = itertools.count(1)


class Tally(NamedTuple):
    injected: Counter[str]
    """Cuts, crashes and signals."""
    faults: Counter[str]
    """Those of them that have hit a running batch: an outage while it had a job on the host, or a signal."""
    hits: Counter[str]
    """The same, counted once for each batch that was hit."""
    batches: Counter[str]
    """How many have "run", were "hit", and were "wrong"."""
    ways: Counter[str]
    """The jobs that an outage has hit, by how they were sent away."""
    fates: Counter[str]
    """The same jobs, by what became of them."""

    @classmethod
    def empty(cls) -> Tally:
        return cls(*(Counter() for _ in cls._fields))

    def add(self, other: Tally) -> None:
        for own, more in zip(self, other, strict=True):
            own.update(more)


class Round:
    """Rounds on different hosts may be played at once.  `recover_after_s` is the setting of `home`."""

    def __init__(self, home: Node, host: Node, plan: RoundPlan, recover_after_s: float) -> None:
        self.tally = Tally.empty()
        self._home, self._host, self._plan, self._recover_after_s = home, host, plan, recover_after_s
        self._top = f"{ORDINARY_HOME}/round{next(_numbers)}"
        self._log_starts = {node: node.path_of(DAEMON_LOG).stat().st_size for node in (home, host)}
        self._batches: list[RunningBatch] = []
        self._is_host_up = threading.Event()
        self._outage = Step(0.0, "")
        self._away: list[WorkerRun] = []
        """The jobs that the last outage has hit."""
        self._struck: dict[int, WorkerRun] = {}
        """Those that any outage has hit, by PID."""
        self._crashed: list[WorkerRun] = []
        """Those that were on the host, or on their way there, when it crashed."""
        self._given_up: set[int] = set()
        self._signalled: set[int] = set()
        self._hit: set[RunningBatch] = set()

    def play(self) -> list[str]:
        """Returns what was wrong.  The last line then names a directory with the plan, the files and the logs."""
        with contextlib.ExitStack() as stack:
            stack.callback(shutil.rmtree, self._home.path_of(self._top), ignore_errors=True)
            try:
                self._start(stack)
                self._take_steps()
                self._finish()
                wrong = self._judge()
            except (TimeoutError, MosixError) as error:
                listing = self._home.run(["mps", "--recovery"], check=False).stdout
                wrong = [f"{error}; still there: {[run for one in self._batches for run in one.living]}\n{listing}"]
            finally:
                self._host.link("up")
            return wrong and [*wrong, f"the plan, the files and the logs are in {self._keep()}"]

    def _start(self, stack: contextlib.ExitStack) -> None:
        self._until_host_is_up()
        for number, plan in enumerate(self._plan.batches):
            batch = RunningBatch(self._home, self._host.number, f"{self._top}/{number}", plan, self._is_host_up)
            stack.callback(batch.close)
            self._batches.append(batch)
            batch.start("placed", "moved", "home")
        for batch in self._batches:
            self._until(batch.has_started, "the start of the workers")
            batch.move_away()
        for batch in self._batches:
            batch.open_gate("go")
        for batch in self._batches:
            self._home.wait_for(batch.has_output, "the first output", _PATIENCE_S)

    def _take_steps(self) -> None:
        now_s = 0.0
        for step in self._plan.steps:
            time.sleep(step.at_s - now_s)
            now_s, batch = step.at_s, self._batches[step.batch]
            match step.action:
                case "cut" | "crash":
                    self._begin_outage(step)
                case "return":
                    self._end_outage(step.at_s - self._outage.at_s)
                case "KILL" | "TERM":
                    self._signal(batch, step)
                case "join":
                    batch.start("late")
                    self._until(lambda batch=batch: all(run.way != "late" for run in batch.living), "a late worker")
                case "finish":
                    batch.open_gate("end")
                case _:
                    batch.look(step.action)

    def _begin_outage(self, step: Step) -> None:
        self._outage = step
        self._is_host_up.clear()
        self._host.link("down")
        living = [(batch, run) for batch in self._batches for run in batch.living]
        if step.action == "crash":
            self._crashed += [run for _, run in living if run.way in ("placed", "moved")]
            for run in self._crashed:
                run.signals.add(signal.SIGKILL)
            shims = [pid for name in ("om-guest", "om-standing") for pid in processes_named(self._host, name)]
            crash(self._host, shims, signal.SIGSTOP)
            crash(self._host, shims)
        away = [(batch, run) for batch, run in living if batch.is_away(run)]
        self._away = [run for _, run in away]
        self._struck |= {run.pid: run for run in self._away}
        self._count(step.action, {batch for batch, _ in away})

    def _end_outage(self, lasted_s: float) -> None:
        if lasted_s > self._recover_after_s:  # so that a busy machine does not turn a long outage into a short one
            self._until(lambda: all(map(_waits, self._rows(self._away))), "each job to be recovered or to wait")
        self._host.link("up")
        self._until_host_is_up()
        if self._outage.action == "crash":
            self._until(lambda: not self._rows(self._away), "the end or the recovery of the crashed host's jobs")

    def _give_up_crashed_jobs(self) -> None:
        """Once the host is back without them, kill the jobs that wait for their user's consent to a recovery."""
        runs = [run for run in self._crashed if run.exit is None and self._is_host_up.is_set()]
        waiting = {row["pid"] for row in self._rows(runs) if needs_consent(row)}
        self._given_up |= waiting
        for pid in waiting:
            send_signal(self._home, pid, signal.SIGKILL)

    def _rows(self, runs: list[WorkerRun]) -> list[dict[str, Any]]:
        """Of those that are still away."""
        pids = {run.pid for run in runs if run.exit is None}
        rows = ask(self._home, "process.list")["processes"] if pids else []
        return [row for row in rows if row["pid"] in pids and row["where"]]

    def _signal(self, batch: RunningBatch, step: Step) -> None:
        runs = [run for run in batch.living if run.worker == step.worker and run.pid]
        is_at_home = bool(runs) and not batch.is_away(runs[0])
        self._count(step.action + " at home" * is_at_home, {batch} if runs else set())
        for run in runs:
            self._signalled.add(run.pid)
            run.signals.add(number := signal.Signals[f"SIG{step.action}"])
            send_signal(self._home, run.pid, number)
            if step.action == "KILL":  # SIGTERM may have to wait for the host
                self._home.wait_for(lambda run=run: run.exit, f"the exit of {run.pid} after SIGKILL", _PATIENCE_S)

    def _count(self, action: str, hit: set[RunningBatch]) -> None:
        self.tally.injected[action] += 1
        self.tally.faults[action] += bool(hit)
        self.tally.hits[action] += len(hit)
        self._hit |= hit

    def _finish(self) -> None:
        for batch in self._batches:
            batch.open_gate("end")
        self._until(lambda: not any(batch.living for batch in self._batches), "the end of the batches")
        # Until then, a request of a dead job may still arrive.
        self._until(lambda: not processes_named(self._host, "perl"), "the end of the bodies on the host")

    def _judge(self) -> list[str]:
        wrong = []
        for number, batch in enumerate(self._batches):
            found = differences(batch.kind, batch.seen())
            wrong += [f"batch {number} ({batch.kind.name}, {' and '.join(batch.plan.ways)}): {one}" for one in found]
            self.tally.batches.update(run=1, hit=int(batch in self._hit), wrong=int(bool(found)))
        recovered = set(map(int, re.findall(r"process\.recovered pid=(\d+) node=", self._log(self._home))))
        for pid, run in self._struck.items():
            assert run.exit is not None
            self.tally.ways[run.way] += 1
            self.tally.fates["recovered" if pid in recovered else self._fate(pid, run.exit.status)] += 1
        return wrong

    def _fate(self, pid: int, status: int) -> str:
        if status == 0:
            return "waited for the host"
        if pid in self._given_up:
            return "killed while waiting for consent"
        return "killed by a signal" if pid in self._signalled else "killed with the host"

    def _until_host_is_up(self) -> None:
        home, host = self._home, self._host
        self._until(lambda: map_states(home).get(host.number) == map_states(host).get(home.number) == "alive", "map")
        self._is_host_up.set()

    def _until(self, holds: Callable[[], bool], what: str) -> None:
        """Unlike `Node.wait_for`, it asks seldom, lets errors through, and acts as the jobs' user meanwhile."""
        end, pause_s = time.monotonic() + _PATIENCE_S, _FIRST_POLL_S
        while not holds():
            if time.monotonic() > end:
                raise TimeoutError(f"waited {_PATIENCE_S:g} s for {what}")
            time.sleep(pause_s := min(1.3 * pause_s, _LAST_POLL_S))
            self._give_up_crashed_jobs()

    def _log(self, node: Node) -> str:
        with node.path_of(DAEMON_LOG).open(errors="replace") as log:
            log.seek(self._log_starts[node])
            return log.read()

    def _keep(self) -> Path:
        _KEPT.mkdir(parents=True, exist_ok=True)
        kept = Path(tempfile.mkdtemp(prefix="round-", dir=_KEPT))
        shutil.copytree(self._home.path_of(self._top), kept, dirs_exist_ok=True)
        runs = (f"batch {number}: {run}" for number, batch in enumerate(self._batches) for run in batch.runs)
        (kept / "plan").write_text("".join(f"{one}\n" for one in (*self._plan.batches, *self._plan.steps, *runs)))
        for node in self._log_starts:
            (kept / f"node{node.number}.log").write_text(self._log(node))
        return kept


def _waits(row: dict[str, Any]) -> bool:
    return bool(row.get("waiting")) and (row["repeat_s"] is None or needs_consent(row))
