"""Chooses the node on which a program starts.

Gossip is too slow for jobs that last a fraction of a second.  So home counts the jobs that it has placed on each host,
and takes from the gossip only the load that these do not explain.
"""

import math
from collections.abc import Container, Iterable, Iterator
from typing import Final

import msgspec

from balancer.draw import Draw
from balancer.reasons import StartsHere
from balancer.topology import ALL_FAST, Topology
from omprotocol.reason import NO_REASON, Reason, reworded

JOBS_PER_CPU_MAX: Final = 8
"""On a host.  Up to this, jobs that exceed the cluster and are not queued are spread evenly; the rest stay at home."""
SERVING_SHARE: Final = 0.06
"""What home spends on files and messages for each second of CPU time that its placed jobs use."""
GOSSIP_LAG_S: Final = 4.0
FIRST_REST_S, LONGEST_REST_S = 0.5, 8.0
KEPT_FREE_BYTES: Final = 192 << 20
"""On a host.  It is more than that at which a host sends its guests home."""
_CLEARLY_FASTER: Final = 1.3
"""By this factor a host must beat a slow processor that is idle at home, since placing has its costs."""
_SLOW_LINK_PACE: Final = 0.5
"""For the order of the hosts.  A job that is admitted behind a slow link may wait for as long as it computes."""
_NOISE: Final = 0.5
_SLOWEST_CPUS: Final = 0.1


class NodeSize(msgspec.Struct, frozen=True, array_like=True):
    """A node that takes jobs.  `cpus` may be a quota; `speed` is 1 for the standard processor; the rest is gossiped."""

    node: int
    cpus: float
    speed: float
    load: float = 0.0
    free_bytes: float = math.inf
    limits_cpus: bool = False
    """It has more processors than `cpus`, and further jobs would take those."""
    topology: Topology = ALL_FAST
    has_slow_link: bool = False

    @property
    def fast_cpus(self) -> float:
        """How many jobs run at full speed."""
        return self.topology.fast_cpus(self.cpus)


def slowness_of(cpus: float) -> float:
    """How many times longer everything takes on a node whose quota is a part of a processor; from 1 to 10."""
    return 1 / min(1.0, max(_SLOWEST_CPUS, cpus))


class _Host:
    def __init__(self, size: NodeSize) -> None:
        self.size = size
        self.is_offered = False
        self.jobs = 0
        self.others = 0.0
        self.peak, self.peak_at = 0, 0.0
        self.rest_s = self.rests_until = 0.0
        self.reserved_bytes = 0
        self.free_without_jobs_bytes = size.free_bytes

    @property
    def spare_bytes(self) -> float:
        """The gossip shows only what the jobs use so far, so their needs count against what was free without them."""
        return min(self.size.free_bytes, self.free_without_jobs_bytes - self.reserved_bytes) - KEPT_FREE_BYTES

    def note_peak(self, now: float) -> None:
        if self.jobs >= self.peak or now - self.peak_at > GOSSIP_LAG_S * slowness_of(self.size.cpus):
            self.peak, self.peak_at = self.jobs, now

    @property
    def load(self) -> float:
        return self.jobs + self.others


def _rate(size: NodeSize, load: float, serving: float = 0.0) -> float:
    """The work per second of one more job.  `serving`: the processors that are not available to jobs."""
    pace = 1.0 if _has_free_cpu(size.fast_cpus, load + serving) else size.topology.pace(size.cpus, size.cpus)
    return size.speed * pace * min(1.0, max(0.0, size.cpus - serving) / (load + 1))


def _has_free_cpu(cpus: float, load: float) -> bool:
    return load + min(1.0, cpus) / 2 <= cpus


def free_cpus(cpus: float, load: float) -> int:
    """How many more jobs get a processor each."""
    return max(0, math.floor(cpus - load + _NOISE))


class Slots:
    """The jobs of one home node.  The caller keeps `home_load`, the runnable processes at home, up to date."""

    def __init__(self, seed: int = 0) -> None:
        self._draw = Draw(seed)
        self.home = NodeSize(0, 1.0, 1.0)
        self.home_load = 0.0
        self.jobs_away = 0
        self._hosts: dict[int, _Host] = {}
        self._serving = 0.0

    def offer(self, home: NodeSize, hosts: Iterable[NodeSize], now: float) -> None:
        """Take the latest gossip.  `hosts`: the nodes that accept placed jobs."""
        self.home = home
        self._hosts = {
            node: host for node, host in self._hosts.items() if host.jobs or host.reserved_bytes or host.is_offered
        }
        for host in self._hosts.values():
            host.is_offered = False
        for size in hosts:
            host = self._hosts.setdefault(size.node, _Host(size))
            host.note_peak(now)
            if not (host.peak or host.reserved_bytes) or size.free_bytes > host.free_without_jobs_bytes:
                host.free_without_jobs_bytes = size.free_bytes
            others = size.load - host.peak
            host.size, host.is_offered, host.others = size, True, others if others >= _NOISE else 0.0

    def count(self, node: int, change: int, now: float) -> None:
        """Count a job that starts (1) or ends (-1) on a host."""
        host = self._hosts.setdefault(node, _Host(NodeSize(node, 1.0, 1.0)))
        host.note_peak(now)
        host.jobs += change
        self.jobs_away += change
        self._serving = SERVING_SHARE * sum(min(one.jobs, one.size.cpus) for one in self._hosts.values())

    def leave_to_gossip(self, node: int) -> None:
        """After `count`: the job that is no longer counted has not ended, so the gossiped load is not out of date."""
        self._hosts[node].peak -= 1

    def reserve(self, node: int, change_bytes: int) -> None:
        """After `count`: add the memory that a job needs on a host, or subtract it when the job has left."""
        if (host := self._hosts.get(node)) is not None:
            host.reserved_bytes += change_bytes

    def failed(self, node: int, now: float) -> None:
        """Leave a host alone for a time that doubles with each failure.  Jobs that fail together count once."""
        if (host := self._hosts.get(node)) is not None and now >= host.rests_until:
            host.rest_s = min(max(FIRST_REST_S, 2 * host.rest_s), LONGEST_REST_S)
            host.rests_until = now + host.rest_s

    def succeeded(self, node: int) -> None:
        """A host has started a job."""
        if (host := self._hosts.get(node)) is not None:
            host.rest_s = 0.0

    @property
    def has_room_at_home(self) -> bool:
        """Whether home has a fast core that neither its jobs nor the service of those away need."""
        return _has_free_cpu(self.home.fast_cpus, self.home_load + self._serving)

    @property
    def has_idle_cpu_at_home(self) -> bool:
        """Like `has_room_at_home`, but a second hyperthread or an efficiency core counts too."""
        return _has_free_cpu(self.home.cpus, self.home_load + self._serving)

    @property
    def is_crowded(self) -> bool:
        """Whether a process lacks a fast core at home, or would if the placed jobs were here."""
        return self.jobs_away > 0 or self.home_load > max(1.0, self.home.fast_cpus) + _NOISE

    @property
    def share_at_home(self) -> float:
        """The part of a processor that each job would get if none were placed, or its pace if that is lower."""
        load = max(1.0, self.home_load + self.jobs_away)
        return min(self.home.topology.pace(load, self.home.cpus), self.home.cpus / load)

    def cpus_of(self, node: int) -> float:
        """The processors of a host."""
        return self._hosts[node].size.cpus

    def load_of(self, node: int) -> float:
        """The jobs that are counted on a host, and the gossiped load that they do not explain."""
        return self._hosts[node].load

    def has_room_on(self, node: int) -> bool:
        """Whether a host has a free fast core."""
        host = self._hosts[node]
        return _has_free_cpu(host.size.fast_cpus, host.load)

    def better_hosts(
        self, now: float, allowed: Container[int] | None = None, need_bytes: int = 0, barred: Container[int] = ()
    ) -> list[int]:
        """The hosts with memory for one more job that would run it faster than home, best first.

        None while home has room.  `barred`: the hosts that are too slow for this program.
        """
        if self.has_room_at_home:
            return []
        found, lot = [], self._draw.random()  # in a fixed order, all homes would pick the same idle host
        for node, host, obstacle in self._offers(now, allowed, need_bytes, barred):
            if not obstacle:
                pace = _SLOW_LINK_PACE if host.size.has_slow_link else 1.0
                found.append((-pace * _rate(host.size, host.load), host.load, hash((node, lot)), node))
        return [node for *_, node in sorted(found)]

    def room_on_hosts(self, now: float, allowed: Container[int] | None, need_bytes: int) -> list[tuple[NodeSize, int]]:
        """Each host with a fast link, and the number of jobs for which it has free processors and memory."""
        return [
            (host.size, int(min(free_cpus(host.size.cpus, host.load), host.spare_bytes / need_bytes)))
            for _, host, obstacle in self._offers(now, allowed, need_bytes, ())
            if obstacle in (None, StartsHere.HOSTS_BUSY) and not host.size.has_slow_link
        ]

    def why_at_home(
        self, now: float, allowed: Container[int] | None = None, need_bytes: int = 0, barred: Container[int] = ()
    ) -> Reason:
        """Why there are no `better_hosts`; empty if there are."""
        if self.has_room_at_home:
            return StartsHere.HOME_HAD_ROOM()
        obstacles = {obstacle for *_, obstacle in self._offers(now, allowed, need_bytes, barred)}
        if not obstacles:
            return StartsHere.NO_HOSTS()
        if None in obstacles:
            return NO_REASON
        found = [why() for why in StartsHere if why in obstacles]
        return reworded(found[0], f"each other node {', or '.join(sorted(found))}")

    def _offers(
        self, now: float, allowed: Container[int] | None, need_bytes: int, barred: Container[int]
    ) -> Iterator[tuple[int, _Host, StartsHere | None]]:
        """Each host that takes jobs, with what speaks against one more, if anything does."""
        at_home = _rate(self.home, self.home_load, self._serving) * (
            _CLEARLY_FASTER if self.has_idle_cpu_at_home else 1
        )
        for node, host in self._hosts.items():
            size, load = host.size, host.load
            if not host.is_offered:
                continue
            if allowed is not None and node not in allowed:
                yield node, host, StartsHere.HOSTS_NOT_ALLOWED
            elif node in barred:
                yield node, host, StartsHere.HOSTS_TOO_FAR
            elif now < host.rests_until:
                yield node, host, StartsHere.HOSTS_FAILED
            elif host.spare_bytes < need_bytes:
                yield node, host, StartsHere.HOSTS_LACK_MEMORY
            else:
                is_full = load >= JOBS_PER_CPU_MAX * max(1.0, size.cpus)
                is_full |= size.limits_cpus and not _has_free_cpu(size.cpus, load)
                yield node, host, StartsHere.HOSTS_BUSY if is_full or _rate(size, load) <= at_home else None
