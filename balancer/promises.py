"""Checks that hosts give our processes the CPU share their load entries imply.

The home node knows how much CPU its processes get elsewhere. A host that reports being idle but starves them is
distrusted. The load of our processes on a host is also a lower bound for that host's load.
"""

from typing import Protocol

from balancer.core_state import CoreState
from balancer.departures import Departures
from balancer.events import AwaySample
from balancer.facts import ProcessFacts
from balancer.trust import PROGRESS_S, broken_promise

MAX_WATCHED = 65536
BUSY = 0.5  # a process with a lower CPU demand is no evidence
SETTLING_S, SETTLING_CPU_S = 15.0, 2.0
"""After a move a process waits for its libraries, so its host looks idle.  Until it has been there so long, or has used
so much CPU time, it counts with the demand that it had at home."""


class _Core(CoreState, Protocol):
    departures: Departures


class _Watched:
    __slots__ = ("cpu_s", "delay_s", "demand", "is_excused", "node", "since")

    def __init__(self, sample: AwaySample, now: float) -> None:
        self.node = sample.node
        self.demand = 1.0  # until it is measured
        self.restart(sample, now)

    def restart(self, sample: AwaySample, now: float) -> None:
        """Start a new measuring interval."""
        self.since, self.cpu_s, self.delay_s = now, sample.cpu_s, sample.run_delay_s
        self.is_excused = False


class PromiseWatch:
    """Tracks the progress of this home node's processes on other nodes."""

    def __init__(self) -> None:
        self._watched: dict[int, _Watched] = {}
        self._settling: dict[int, tuple[float, float]] = {}  # by PID: until when, and the demand

    def sent(self, process: ProcessFacts, now: float) -> None:
        """Note that the balancer has moved a process of this node away."""
        self._settling[process.pid] = now + SETTLING_S, process.demand

    def observe(self, away: tuple[AwaySample, ...], core: _Core, now: float, *, is_short: bool) -> None:
        """Compare each remote process's CPU share with its host's load entry, and update `PeerBook.floors`."""
        floors = core.departures.heading_for()
        before, self._watched = self._watched, {}
        self._settling = {pid: entry for pid, entry in self._settling.items() if now < entry[0]}
        for sample in away[:MAX_WATCHED]:
            if sample.pid in core.departures:
                continue  # counted already
            is_settling = sample.pid in self._settling and sample.cpu_s < SETTLING_CPU_S
            least = self._settling[sample.pid][1] if is_settling else 0.0
            if not sample.is_known:
                floors[sample.node] = floors.get(sample.node, 0.0) + max(least, 1.0)
                continue
            watched = before.get(sample.pid)
            if watched is None or watched.node != sample.node or sample.cpu_s < watched.cpu_s:
                watched = _Watched(sample, now)
            watched.is_excused |= is_short
            if now - watched.since >= PROGRESS_S:
                self._check_progress(watched, sample, core, now)
            self._watched[sample.pid] = watched
            floors[sample.node] = floors.get(sample.node, 0.0) + max(least, watched.demand)
        core.peers.floors = floors

    @staticmethod
    def _check_progress(watched: _Watched, sample: AwaySample, core: _Core, now: float) -> None:
        elapsed = now - watched.since
        gained = sample.cpu_s - watched.cpu_s
        wanted = gained + max(0.0, sample.run_delay_s - watched.delay_s)
        watched.demand = min(1.0, wanted / elapsed)
        is_excused = watched.is_excused
        watched.restart(sample, now)
        known = core.gossip.table.get(sample.node)
        if known is None or is_excused or watched.demand < BUSY:
            return
        entry = known[0]
        promised = min(1.0, entry.cpus / max(entry.load, 1.0))
        reason = broken_promise(gained, wanted, promised)
        if reason:
            core.trust.strike(sample.node, reason, now)
