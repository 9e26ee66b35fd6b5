"""Plays a round: runs its work on one host, takes its steps, and has the results judged."""

import contextlib
import itertools
import os
import re
import shutil
import signal
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from omlab.node import Node
from omlab.node_root import CHECKOUT, ORDINARY_HOME, ORDINARY_USER
from omprotocol.errors import MosixError
from tests.soak.combinations.batches.batch import RunningBatch
from tests.soak.combinations.jobs.combination import Combination
from tests.soak.combinations.jobs.events import SIGNALS
from tests.soak.combinations.jobs.job import RunningJob
from tests.soak.combinations.plans import BatchPlan, RoundPlan, Step, Timing
from tests.soak.combinations.stage import PATIENCE_S, Stage
from tests.soak.combinations.work import Work
from tests.support.clusters import map_states
from tests.support.placed_lab import processes_named, send_signal
from tests.support.recovery_lab import crash, needs_consent

_SORTS = {BatchPlan: RunningBatch, Combination: RunningJob}
_BUSY = ["timeout", "3", "sh", "-c", "while :; do :; done"]
_SLOW_MBIT = 200
_BROKEN = re.compile(r"^.*(?:\.recall_failed .*|(?=\nTraceback))", re.MULTILINE)
"""Home's log also has the lines of the rounds on other hosts."""
_KEPT = CHECKOUT / "build" / "combinations"
_numbers = itertools.count(1)


class Round:
    """Rounds on different hosts may be played at once.  `timing` is that of their lab."""

    def __init__(self, home: Node, host: Node, plan: RoundPlan, timing: Timing) -> None:
        self._stage = Stage(home, host, self._give_up_crashed_workers)
        self.tally = self._stage.tally
        self.kept_in: Path | None = None
        self._home, self._host, self._plan, self._timing = home, host, plan, timing
        self._top = f"{ORDINARY_HOME}/round{next(_numbers)}"
        self._cleanup = contextlib.ExitStack()
        self._works: list[Work] = []
        self._outage = Step(0.0, "")
        self._away: set[int] = set()
        """The workers that the last outage has hit."""
        self._struck: dict[int, tuple[Work, str]] = {}
        """Those that any outage has hit, with their ways."""
        self._earlier = self._users_programs()
        """The idle programs of a desk."""

    def play(self, always_keep: bool = False) -> list[str]:
        """Returns what was wrong.  The plan, the files and the logs are then kept."""
        with self._cleanup:
            self._cleanup.callback(shutil.rmtree, self._home.path_of(self._top), ignore_errors=True)
            try:
                self._start()
                self._take_steps()
                self._finish()
                wrong = self._judge()
            except (TimeoutError, subprocess.TimeoutExpired, MosixError) as error:
                wrong = [f"{error} (the load is {os.getloadavg()[0]:.0f})", *self._unfinished()]
            finally:
                self._host.link("up")
            if wrong or always_keep:
                self.kept_in = self._keep()
            return wrong

    def _start(self) -> None:
        self._until_host_is_up()
        if any(step.action == "slow" for step in self._plan.steps):
            self._host.limit_rate(_SLOW_MBIT)
            self._cleanup.callback(self._host.limit_rate, 0)
        for number, plan in enumerate(self._plan.works):
            self._works.append(work := _SORTS[type(plan)](self._stage, f"{self._top}/{number}", plan))
            self._cleanup.callback(work.close)
        for work in self._works:
            self._stage.until(work.has_started, "the start of the workers")
            work.move_away()
            work.counts |= bool(work.away())
        for work in self._works:
            work.open_gate("go")
        for work in self._works:
            self._home.wait_for(work.has_output, "the first output", PATIENCE_S)
        if self._plan.is_balanced:
            self._take(Step(0.0, "move"))

    def _take_steps(self) -> None:
        """A signal does not wait for the end of the step before it, unless that is a restart."""
        steps, now_s = list(self._plan.steps), 0.0
        while steps:
            step = steps.pop(0)
            time.sleep(step.at_s - now_s)
            now_s = step.at_s
            with ThreadPoolExecutor(1) as thread:
                taken = thread.submit(self._take, step)
                while steps and steps[0].action in SIGNALS and step.action != "restart":
                    time.sleep(steps[0].at_s - now_s)
                    now_s = steps[0].at_s
                    self._take(steps.pop(0))
                taken.result()

    def _take(self, step: Step) -> None:
        self._stage.note(f"{step.at_s:.1f}:{step.action}")
        match step.action:
            case "cut" | "crash":
                self._begin_outage(step)
            case "return":
                self._end_outage(step.at_s - self._outage.at_s)
            case "busy":
                self.tally.events["busy"] += 1
                for node in (self._home, self._host):
                    self._cleanup.enter_context(spinner := node.popen(_BUSY))
                    self._cleanup.callback(spinner.wait)
            case "slow":
                self.tally.events["slow"] += 1
            case "finish":
                self._works[step.work].open_gate("end")
            case _:
                self._works[step.work].take(step)

    def _begin_outage(self, step: Step) -> None:
        self._outage = step
        self._stage.is_host_up.clear()
        self._host.link("down")
        if step.action == "crash":
            for work in self._works:
                work.note_crash()
            shims = [pid for name in ("om-guest", "om-standing") for pid in processes_named(self._host, name)]
            crash(self._host, shims, signal.SIGSTOP)
            crash(self._host, shims)
        struck = {pid: (work, way) for work in self._works for pid, way in work.away().items()}
        self._away = set(struck)
        self._struck |= struck
        self.tally.events[step.action + " in vain" * (not struck)] += 1

    def _end_outage(self, lasted_s: float) -> None:
        stage = self._stage
        if lasted_s > self._timing.recover_after_s:  # so that a busy machine does not make a long outage a short one
            stage.until(lambda: all(map(_waits, stage.rows(self._away))), "each worker to be recovered or to wait")
        self._host.link("up")
        self._until_host_is_up()
        if self._outage.action == "crash":
            stage.until(lambda: not stage.rows(self._away), "the end or the recovery of the crashed host's workers")

    def _until_host_is_up(self) -> None:
        pairs = (self._home, self._host), (self._host, self._home)
        self._stage.until(lambda: all(map_states(one).get(other.number) == "alive" for one, other in pairs), "the map")
        self._stage.is_host_up.set()

    def _give_up_crashed_workers(self) -> None:
        """Once the host is back without them, kill those that wait for their user's consent to a recovery."""
        if self._stage.is_host_up.is_set() and self._outage.action == "crash":
            crashed = {pid for work in self._works for pid in work.crashed() if self._stage.is_alive(pid)}
            for row in filter(needs_consent, self._stage.rows(crashed)):
                self._stage.given_up.add(row["pid"])
                send_signal(self._home, row["pid"], signal.SIGKILL)

    def _finish(self) -> None:
        for work in self._works:
            work.open_gate("end")
        self._stage.until(lambda: all(work.is_over() for work in self._works), "the end of the work")
        # Until then, a request of a dead worker may still arrive.
        self._stage.until(lambda: self._users_programs() <= self._earlier, "the end of the bodies on the host")

    def _users_programs(self) -> set[str]:
        """The PIDs on the host of all that a job may run."""
        search = ["pgrep", "--uid", ORDINARY_USER, "--runstates", "DRSTt", "perl|python|sh|git|java"]
        return set(self._host.run(search, check=False).stdout.split())

    def _judge(self) -> list[str]:
        wrong = []
        for number, work in enumerate(self._works):
            if found := work.differences():
                wrong += [self._plan.title(number), *(f"  {one}" for one in found)]
            self.tally.verdicts["wrong" if found else "right" if work.counts else "not counted"] += 1
        for node in (self._home, self._host):
            wrong += [f"in the log of node {node.number}: {one}" for one in _BROKEN.findall(self._stage.log(node))]
        recovered = set(map(int, re.findall(r"process\.recovered pid=(\d+) node=", self._stage.log(self._home))))
        for pid, (work, way) in self._struck.items():
            self.tally.ways[way] += 1
            self.tally.fates["recovered" if pid in recovered else self._fate(work, pid)] += 1
        return wrong

    def _fate(self, work: Work, pid: int) -> str:
        if not work.was_killed(pid):
            return "waited for the host"
        if pid in self._stage.given_up:
            return "killed while waiting for consent"
        return "killed by a signal" if pid in self._stage.signalled else "killed with the host"

    def _unfinished(self) -> list[str]:
        """Also notes the state of the nodes."""
        try:
            for node in (self._home, self._host):
                self._stage.note(node.run(["ps", "-eHo", "pid,user,stat,time,wchan:20,comm"]).stdout)
            self._stage.note(str(self._stage.rows({pid for work in self._works for pid in work.workers()})))
        except (subprocess.TimeoutExpired, MosixError) as error:
            self._stage.note(str(error))
        left = [(number, work) for number, work in enumerate(self._works) if not work.is_over()]
        self.tally.verdicts.update("unfinished" for _ in left)
        return [
            f"{self._plan.title(number)}\n    still runs, with the workers {[*work.workers()]}" for number, work in left
        ]

    def _keep(self) -> Path:
        _KEPT.mkdir(parents=True, exist_ok=True)
        kept = Path(tempfile.mkdtemp(prefix="round-", dir=_KEPT))
        # Unlike copytree, cp copes with sockets, and with files that an unfinished job removes meanwhile.
        subprocess.run(["cp", "-aT", self._home.path_of(self._top), kept], check=False)
        (kept / "plan").write_text("\n".join([str(self._plan), *self._stage.notes, ""]))
        for node in (self._home, self._host):
            (kept / f"node{node.number}.log").write_text(self._stage.log(node))
        return kept


def _waits(row: dict[str, Any]) -> bool:
    return bool(row.get("waiting")) and (row["repeat_s"] is None or needs_consent(row))
