"""What can be done to a running job.  Each function returns whether it has had an effect.

`EVENTS` need its host to be up.  `SIGNALS` come at any moment, also in the middle of an event, and end the job.
"""

from __future__ import annotations

import itertools
import signal
import time
from collections.abc import Callable
from typing import TYPE_CHECKING

from tests.soak.combinations.jobs.combination import CHECKPOINT
from tests.support.placed_lab import send_signal

if TYPE_CHECKING:
    from tests.soak.combinations.jobs.job import RunningJob

_POINT_WAIT_S, _BALANCER_WAIT_S = 15.0, 30.0


def move(job: RunningJob) -> bool:
    """All workers but the first, each with its tree.  A balanced job is only given time to spread."""
    if job.is_balanced:
        end = time.monotonic() + _BALANCER_WAIT_S
        job.stage.until(lambda: job.away() or job.has_ended() or time.monotonic() > end, "the balancer")
        for pid in [] if job.away() else job.ready_workers()[-1:]:
            job.stage.note(job.stage.home.run(["mosctl", "explain", str(pid)], check=False).stdout)
        return bool(job.away())
    at_home = [pid for pid in list(job.workers())[1:] if not job.stage.is_away(pid)]
    return sum(job.stage.migrate(pid, job.stage.host.number) for pid in at_home) > 0


def _bring_home(job: RunningJob) -> bool:
    return any(job.stage.migrate(pid, 0) for pid in reversed(job.away()))


def _recall(job: RunningJob) -> bool:
    """Have a worker make a call that needs its home."""
    for pid in filter(job.ready_workers().__contains__, reversed(job.away())):
        gates = (f"recall-{pid}-{count}" for count in itertools.count())
        job.open_gate(next(gate for gate in gates if not job.is_open(gate)))
        return True
    return False


def _wait_for_points(job: RunningJob) -> bool:
    """Give the workers time for a recovery point.  Many never keep one."""
    end = time.monotonic() + _POINT_WAIT_S

    def have_points() -> bool:
        return all(row.get("repeat_s") is not None for row in job.stage.rows(job.workers()))

    job.stage.until(lambda: have_points() or time.monotonic() > end, "recovery points")
    return bool(job.away()) and have_points()


def _save_and_restart(job: RunningJob) -> bool:
    """The save may be refused.  The restart may ask only about temporary files that are gone.

    That happens when a round on another host ends meanwhile.  The job and the bystander are judged as ever.
    """
    if not job.run_command("migrate", str(job.pid), "chkexit", CHECKPOINT):
        return False
    job.bystander.work()
    job.restart("mosrun", "--restart", CHECKPOINT)
    if job.has_ended() and any("may not be its own" in line for line in job.messages()[-1:]):
        job.stage.tally.events["restart with --leave-missing"] += 1
        job.restart("mosrun", "--restart", CHECKPOINT, "--leave-missing")
    return True


def _save_and_go_on(job: RunningJob) -> bool:
    return job.run_command("migrate", str(job.pid), "checkpoint", CHECKPOINT)


def _signal_all(job: RunningJob, number: signal.Signals) -> bool:
    """As a terminal or a batch system does."""
    workers, groups = job.ready_workers(), [f"-{group}" for group in job.process_groups()]
    job.note_signal(workers)
    job.stage.home.run(["kill", f"-{number}", "--", *groups], check=False)  # a group may have ended
    return bool(workers)


def _kill_worker(job: RunningJob) -> bool:
    """The last one, which is the most likely to be away."""
    job.note_signal(chosen := job.ready_workers()[-1:])
    for pid in chosen:
        send_signal(job.stage.home, pid, signal.SIGKILL)
    return bool(chosen)


SIGNALS: dict[str, Callable[[RunningJob], bool]] = {
    "interrupt": lambda job: _signal_all(job, signal.SIGINT),
    "kill": lambda job: _signal_all(job, signal.SIGKILL),
    "kill-worker": _kill_worker,
}
EVENTS: dict[str, Callable[[RunningJob], bool]] = {
    "move": move,
    "home": _bring_home,
    "recall": _recall,
    "point": _wait_for_points,
    "save": _save_and_go_on,
    "restart": _save_and_restart,
}
