"""Connects the processes on this node with the history of their programs: records their runs and forecasts the rest."""

import msgspec

from balancer.core_state import CoreState
from balancer.decay import CPUJOB
from balancer.events import ProcessSample, RecentTasks
from balancer.facts import ProcessFacts
from balancer.gain import io_loss_s
from balancer.history import Forecast, PastRun
from balancer.processes import TrackedProcess
from balancer.reasons import NotMoved
from balancer.speed import relative_speed

TOO_SHORT = NotMoved.TOO_SHORT()
OWN_SHARE_S = 0.2  # from this age on, a process's past CPU share predicts its future one
LONGEST_GAP_S = 1.5  # no CPU time is assumed for longer than this after a sample
# The kernel does not count most calls on files and sockets. A process that spends much time in uncounted calls is
# assumed to lose more away than any move can gain, until it has run long enough for a trial to cost little.
UNCOUNTED_SHARE = 0.15
LEAST_UNCOUNTED_S = 0.03  # the kernel divides CPU time into user and system time by samples
UNCOUNTED_LOSS = 4.0
TRIAL_AFTER_S = 20.0
LEAST_MEASURED_S = 0.1
# What a pool loses for each task of a worker that is away, and the speed of its messages.
TASK_S, DECLARED_TASK_S = 0.02, 0.005
TASK_BYTES_PER_S, DECLARED_BYTES_PER_S = 40e6, 60e6
CLOCK_TICK_S = 0.01


def is_held_for_system_time(sample: ProcessSample) -> bool:
    """Whether the process stays at home because of its `uncounted_s`."""
    return sample.cpu_s < TRIAL_AFTER_S and sample.uncounted_s > max(LEAST_UNCOUNTED_S, UNCOUNTED_SHARE * sample.cpu_s)


def _uncounted_loss(sample: ProcessSample) -> float:
    return UNCOUNTED_LOSS if is_held_for_system_time(sample) else 0.0


def _queue_loss(recent: RecentTasks | None, cpus: float) -> float:
    """Unless its queue is declared, a worker away holds the lock during each transfer, and can stop all of home."""
    if recent is None:
        return 0.0
    if recent.is_declared:
        lost_s = recent.tasks * DECLARED_TASK_S + recent.size_bytes / DECLARED_BYTES_PER_S
    else:
        lost_s = max(1.0, cpus) * (recent.tasks * TASK_S + recent.size_bytes / TASK_BYTES_PER_S)
    return lost_s / max(recent.cpu_s, CLOCK_TICK_S)


class Runs:
    """Keeps `CoreState.history` and reads it. A component of `BalancerCore`."""

    def __init__(self, core: CoreState) -> None:
        self._core = core

    def record(self, tracked: TrackedProcess, now: float, *, has_ended: bool) -> None:
        """Add the run of a process that has ended or left."""
        sample = tracked.sample
        if sample is None or not sample.program or tracked.came_from:
            return
        cpu_s = self._cpu_s(tracked, now) if has_ended else tracked.cpu_s
        loss = 0.0
        if sample.cpu_s >= LEAST_MEASURED_S:
            loss = io_loss_s(sample.io_calls, sample.io_bytes, self._core.settings.limits) / sample.cpu_s
            loss = max(loss, _uncounted_loss(sample))
        self._core.history.add(sample.program, PastRun(cpu_s, has_ended, sample.group), loss, sample.arguments)

    def with_forecast(self, process: ProcessFacts, now: float) -> ProcessFacts:
        """The facts of a process, with what the history of its program says."""
        tracked = self._core.processes.tracked[process.pid]
        sample = tracked.sample
        if sample is None or not sample.program:
            return process
        if stalled_on := self._core.history.stalled_on(sample.program, now):
            process = msgspec.structs.replace(process, stalled_on=stalled_on)
        forecast = self._forecast(sample, self._cpu_s(tracked, now), now)
        # The queue of a worker that moves with its parent is inside the subtree.
        queue_loss = 0.0 if sample.root else _queue_loss(sample.recent_tasks, self._core.settings.cpus)
        # A pipe across the network holds up the stages at both of its ends.
        pipe_loss = 2 * io_loss_s(0, sample.piped_bytes, self._core.settings.limits) / max(sample.cpu_s, CLOCK_TICK_S)
        own_loss = max(_uncounted_loss(sample), queue_loss, pipe_loss)
        loss = 0.0 if process.decay_class == CPUJOB else max(own_loss, forecast.loss if forecast else 0)
        if forecast is None:
            return msgspec.structs.replace(process, program_loss=loss)
        return msgspec.structs.replace(
            process, remaining_s=forecast.remaining_s, is_sure=forecast.is_sure, program_loss=loss
        )

    def is_too_short(self, sample: ProcessSample, now: float) -> bool:
        """Whether a job is expected to be brief, or has yet to show that it outlives a move."""
        forecast = self._forecast(sample, sample.cpu_s * relative_speed(self._core.settings.speed), now)
        if forecast is None or not forecast.is_sure:
            return sample.cpu_s < self._core.move_cost.fixed_s
        return self._is_brief(sample, now)

    def was_brief(self, tracked: TrackedProcess, now: float) -> bool:
        """Whether a process that has just exited ran too briefly for any move to have paid."""
        speed = relative_speed(self._core.settings.speed)
        return not tracked.came_from and self._cpu_s(tracked, now) / speed < self._brief_s()

    def are_all_brief(self, now: float) -> bool:
        """Whether there are jobs here, and all that may move are brief."""
        found = False
        for tracked in self._core.processes.tracked.values():
            if (sample := tracked.sample) is None or not sample.program:
                continue
            if self._is_brief(sample, now):
                found = True
            elif not sample.locked and sample.vetoes in ((), (TOO_SHORT,)):
                return False
        return found

    def _forecast(self, sample: ProcessSample, cpu_s: float, now: float) -> Forecast | None:
        return self._core.history.forecast(sample.program, sample.group, cpu_s, now, sample.arguments)

    def _is_brief(self, sample: ProcessSample, now: float) -> bool:
        speed = relative_speed(self._core.settings.speed)
        forecast = self._forecast(sample, sample.cpu_s * speed, now)
        return forecast is not None and sample.cpu_s + forecast.remaining_s / speed < self._brief_s()

    def _brief_s(self) -> float:
        """A run that takes less CPU time than this is never worth a move."""
        return self._core.settings.limits.known_kappa * self._core.move_cost.fixed_s

    def _cpu_s(self, tracked: TrackedProcess, now: float) -> float:
        """The CPU time of a process now, extrapolated from its last sample."""
        core, sample = self._core, tracked.sample
        share = core.share
        if sample is not None and sample.age_s >= OWN_SHARE_S:
            share = sample.cpu_s / sample.age_s
        gap_s = min(max(0.0, now - tracked.sampled_at), LONGEST_GAP_S)
        return tracked.cpu_s + share * gap_s * relative_speed(core.settings.speed)
