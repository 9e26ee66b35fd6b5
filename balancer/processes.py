"""Per-process state kept between samples: CPU demand, CPU time used and migration history."""

from collections.abc import Iterable

from balancer.decay import SLOW, DecayRates, Statistics, rate_of
from balancer.events import GuestArrived, ProcessSample
from balancer.facts import ProcessFacts
from balancer.memory import FORESIGHT_S

DEMAND_KEEP = 5 / 8  # openMosix's filter of a process's load, once a second
STARTUP_S = 3.0  # in its first CPU seconds a program loads its libraries, which says nothing about its later I/O
STARTUP_KEEP = 0.25  # weight of such I/O after a second
ARRIVAL_GRACE_S = 3.0  # an arrival may be missing from samples that were read before it came
YOUNG_S = 2.0  # up to this age, the samples may have missed a process's growth
MAX_TRACKED = 65536
LEFT_KEPT = 7
LEFT_KEPT_S = 60.0


class TrackedProcess:
    """The tracked state of one process. Mutable; owned by `ProcessTable`."""

    __slots__ = (
        "arrived_at",
        "base_age_s",
        "base_cpu_s",
        "came_from",
        "considered_cpu_s",
        "cpu_s",
        "cpu_share",
        "demand",
        "growth_per_s",
        "held_until",
        "home",
        "io_bytes",
        "io_calls",
        "left",
        "local_cpu_s",
        "may_hold_at",
        "pid",
        "run_delay_s",
        "sample",
        "sampled_at",
        "statistics",
    )

    def __init__(self, pid: int, home: int, now: float) -> None:
        self.pid = pid
        self.home = home
        self.arrived_at = now
        self.came_from = 0
        self.left: tuple[tuple[int, float], ...] = ()  # nodes it left, and when
        self.base_cpu_s = 0.0
        self.base_age_s = 0.0
        self.cpu_s = 0.0
        self.cpu_share = 0.0  # the processors that it used between its last two samples
        self.considered_cpu_s = 0.0
        self.demand = 1.0  # a new or newly arrived process usually wants a whole CPU
        self.growth_per_s = 0.0  # of its memory, in bytes; never negative
        self.held_until = 0.0
        self.may_hold_at = 0.0
        self.local_cpu_s = 0.0
        self.run_delay_s = 0.0
        self.io_calls = 0.0
        self.io_bytes = 0.0
        self.sample: ProcessSample | None = None
        self.sampled_at = now
        self.statistics = Statistics()

    def update(self, sample: ProcessSample, now: float, speed: float, rates: DecayRates) -> None:
        """Apply one sample. Counters that decreased count as no growth."""
        before, elapsed = self.sample, now - self.sampled_at
        first = before is None
        if before is not None and elapsed > 0 and not self.held_until:
            self.growth_per_s = (self.growth_per_s + max(0.0, sample.rss_bytes - before.rss_bytes) / elapsed) / 2
        if first:
            elapsed = sample.age_s
            if not self.came_from:
                self.arrived_at = now - sample.age_s
        wanted = max(0.0, sample.cpu_s - self.local_cpu_s)
        if elapsed > 0:
            self.cpu_share = wanted / elapsed
        if not sample.yields:
            wanted += max(0.0, sample.run_delay_s - self.run_delay_s)
        elif first:
            self.demand = 0.0
        settled = not first or not self.came_from  # an arrival's first counters may predate its arrival
        if elapsed > 0 and settled and not self.held_until:
            keep = DEMAND_KEEP if 0.9 < elapsed < 1.1 else DEMAND_KEEP ** min(elapsed, 60.0)
            self.demand = self.demand * keep + wanted / elapsed * (1 - keep)
        if sample.is_idle:  # the assumption about a new process was wrong
            self.demand = min(self.demand, (sample.cpu_s + sample.run_delay_s) / max(sample.age_s, 1.0))
        self.cpu_s = self.base_cpu_s + sample.cpu_s * speed
        statistics = self.statistics
        if sample.program and sample.decay.name == SLOW and self.cpu_s < STARTUP_S:
            statistics.fade_io(STARTUP_KEEP ** min(max(0.0, elapsed), 60.0))
        statistics.add(max(0.0, elapsed), sample.io_calls - self.io_calls, sample.io_bytes - self.io_bytes)
        kept, interval_s = rate_of(sample.decay, rates)
        statistics.decay(self.cpu_s, kept, interval_s)
        self.local_cpu_s = sample.cpu_s
        self.run_delay_s = sample.run_delay_s
        self.io_calls = sample.io_calls
        self.io_bytes = sample.io_bytes
        self.sample = sample
        self.sampled_at = now

    def recent_growth_per_s(self) -> float:
        """The growth of its memory in bytes per second; for a process that is young here, at least size by age."""
        sample = self.sample
        if sample is None or self.came_from or sample.age_s >= YOUNG_S:
            return self.growth_per_s
        return max(self.growth_per_s, sample.rss_bytes / max(sample.age_s, 0.1))

    def facts(self, now: float) -> ProcessFacts | None:
        """The process as a decision sees it; None before its first sample."""
        sample = self.sample
        if sample is None:
            return None
        statistics = self.statistics
        wall_s = statistics.wall_s or 1.0
        here_s = max(0.0, now - self.arrived_at)
        return ProcessFacts(
            self.pid,
            self.home,
            self.cpu_s,
            statistics.cpu_s(self.cpu_s),
            self.demand,
            max(0.0, sample.rss_bytes - sample.inherited_bytes),
            here_s,
            self.base_age_s + here_s,
            sample.decay.name,
            statistics.undecayed_share(self.cpu_s),
            self.cpu_s - self.considered_cpu_s,
            statistics.io_calls / wall_s,
            statistics.io_bytes / wall_s,
            self.came_from,
            tuple([(node, now - at) for node, at in self.left]) if self.left else (),
            sample.locked,
            sample.exempt,
            sample.vetoes,
            sample.allowed,
            bool(self.held_until),
            sample.may_hold and now >= self.may_hold_at,
            FORESIGHT_S * self.growth_per_s,
            avoided=sample.avoided,
            also_allowed=sample.also_allowed,
            asked_cpus=sample.asked_cpus,
            asked_bytes=sample.asked_bytes,
            is_placeable_compiler=sample.is_placeable_compiler,
            is_wide=sample.is_wide,
            pool_workers=sample.pool_workers,
            queued=sample.queued,
        )


class ProcessTable:
    """All processes that run here, by PID."""

    def __init__(self) -> None:
        self.tracked: dict[int, TrackedProcess] = {}
        self._descendants: dict[int, list[int]] = {}  # by the root of their subtree
        self._awaited: set[int] = set()  # have arrived and are not in the samples yet

    def root_of(self, pid: int) -> int:
        """The process whose move takes this one along; itself if there is no other."""
        tracked = self.tracked.get(pid)
        return (tracked.sample.root or pid) if tracked is not None and tracked.sample is not None else pid

    def subtree(self, root: int) -> list[TrackedProcess]:
        """A process, and then those that move with it; empty if it is not tracked."""
        if root not in self.tracked:
            return []
        return [self.tracked[pid] for pid in (root, *self._descendants.get(root, ())) if pid in self.tracked]

    def load(self) -> float:
        """The summed CPU demand of all processes that are not suspended."""
        return sum([t.demand for t in self.tracked.values() if not t.held_until])

    def yielding_load(self) -> float:
        """The part of `load` that serves moves and the processes away."""
        return sum([t.demand for t in self.tracked.values() if t.sample is not None and t.sample.yields])

    def held_bytes(self) -> float:
        """The memory of the suspended processes."""
        return sum(t.sample.rss_bytes for t in self.tracked.values() if t.held_until and t.sample is not None)

    def unused_asked_bytes(self) -> float:
        """The memory that the processes have asked for and do not use yet."""
        samples = (t.sample for t in self.tracked.values() if t.sample is not None)
        return sum([max(0.0, sample.asked_bytes - sample.rss_bytes) for sample in samples])

    def growth_bytes(self) -> float:
        """The expected memory growth of the running processes during a move."""
        return FORESIGHT_S * sum([t.growth_per_s for t in self.tracked.values() if not t.held_until])

    def arrive(self, guest: GuestArrived, demand: float, now: float) -> None:
        """Add a process that migrated here; it counts as load at once."""
        pid, cpu_s = guest.pid, guest.cpu_s
        tracked = TrackedProcess(pid, guest.home, now)
        tracked.came_from = guest.came_from
        before = [(node, now - ago_s) for node, ago_s in guest.left if ago_s < LEFT_KEPT_S and node != guest.came_from]
        tracked.left = (*before[-LEFT_KEPT:], (guest.came_from, now))
        tracked.base_cpu_s = tracked.cpu_s = tracked.considered_cpu_s = cpu_s
        tracked.base_age_s = guest.age_s
        tracked.demand = demand
        self.tracked[pid] = tracked
        self._awaited.add(pid)

    def leave(self, pid: int) -> TrackedProcess | None:
        """Remove and return a process that migrated away or exited."""
        return self.tracked.pop(pid, None)

    def update(self, samples: Iterable[ProcessSample], now: float, speed: float, rates: DecayRates) -> None:
        """Apply one round of samples. A process without a sample has exited, unless it has only just arrived."""
        before = self.tracked
        after: dict[int, TrackedProcess] = {}
        self._descendants = {}
        for sample in samples:
            if sample.root:
                self._descendants.setdefault(sample.root, []).append(sample.pid)
            tracked = before.get(sample.pid)
            if tracked is None:
                if len(after) >= MAX_TRACKED:
                    continue
                tracked = TrackedProcess(sample.pid, sample.home, now)
            tracked.update(sample, now, speed, rates)
            after[sample.pid] = tracked
        if self._awaited:
            self._awaited = {pid for pid in self._awaited if pid in before and pid not in after}
            for pid in sorted(self._awaited):
                if now - before[pid].arrived_at < ARRIVAL_GRACE_S:
                    after[pid] = before[pid]
        self.tracked = after

    def facts(self, now: float) -> tuple[ProcessFacts, ...]:
        """Every process that has been sampled, as a decision sees it."""
        return tuple([f for t in self.tracked.values() if (f := t.facts(now)) is not None])
