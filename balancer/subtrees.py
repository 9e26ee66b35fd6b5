"""Divides the busy processes of a node into the subtrees that the balancer moves (docs/dev/balancing.md).

A move takes a process with all its descendants, so a subtree is named by its root.  The smallest is a process without
children.  A larger one is formed in two cases:

* A process does most of the work of its subtree, and its descendants only assist it.
* Processes share memory or pass much data.  Their nearest common ancestor is then the root, unless that would take
  unrelated work along.

Any other process with children is a launcher.  It stays, and its children leave by themselves.  A launcher that is part
of a subtree comes home before it starts another process, since that process has not been weighed.
"""

import math
from collections import defaultdict
from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from balancer.facts import DEFAULT_LIMITS
from balancer.gain import io_loss_s

MEMBERS_MAX: Final = 64
WORKING: Final = 0.5
"""A process that wants this much of a processor is worth a move of its own."""
ASSISTANCE: Final = 0.75
"""The descendants that assist a process want at most this part of its CPU time."""
HEAVY_LOSS: Final = 0.15
"""Traffic is heavy if, across the network, it would cost so many seconds for each second of CPU time."""
LARGEST_SHARE: Final = 0.7
"""To move more of a node's load to an equal node would only move the overload."""
UNPROVEN_CPU_S: Final = 1.0
"""Two stages that have used less may not have begun to pass their data."""
_MANY_CHILDREN: Final = 3
_STARTUP_LOSS_S: Final = 0.15  # less traffic may have been the reading of libraries


class OpenChannels(NamedTuple):
    """The pipes and sockets that a process reads and writes, and the memory that it maps shared and writable."""

    reads: frozenset[int] = frozenset()
    writes: frozenset[int] = frozenset()
    memory: frozenset[str] = frozenset()
    standard_input: int = 0

    def outputs(self) -> frozenset[int]:
        """Those that it only writes."""
        return self.writes - self.reads


class ActiveProcess(NamedTuple):
    """A process that has run lately.  `demand` is in processors; the CPU time and the traffic are totals.

    `is_worker`: it takes tasks from a pool's queue, which `balancer.runs` accounts for.
    """

    demand: float
    cpu_s: float = 0.0
    io_calls: float = 0.0
    io_bytes: float = 0.0
    channels: OpenChannels = OpenChannels()
    is_worker: bool = False


class _Link(NamedTuple):
    ends: tuple[int, int]
    is_heavy: bool


class Forest:
    """The processes of a node at one moment.  `parents` has all of them, by PID."""

    def __init__(self, parents: Mapping[int, int], active: Mapping[int, ActiveProcess]) -> None:
        self._parents, self._active = parents, active
        self._children: dict[int, list[int]] = defaultdict(list)
        for pid, parent in parents.items():
            self._children[parent].append(pid)
        self._pipes = list(self._private_pipes())
        new = [(parents.get(pid), one.channels) for pid, one in active.items() if one.cpu_s < UNPROVEN_CPU_S]
        # A forked worker inherits its siblings' pipes, but not as its standard input.
        self._new_inputs = {(parent, channels.standard_input) for parent, channels in new}
        self._new_outputs = {(parent, output) for parent, channels in new for output in channels.outputs()}

    def members(self, root: int) -> list[int]:
        """A process and its descendants, parents first."""
        found = [root]
        for pid in found:  # it grows meanwhile
            found += [child for child in self._children.get(pid, ()) if child != root]
        return found

    def subtrees(
        self,
        must_stay: Callable[[int], bool] = lambda _pid: False,
        largest_share: float = math.inf,
        refused: Container[int] = (),
    ) -> dict[int, list[int]]:
        """The members of each subtree, by its root.  An active process that is in none is a launcher.

        A process that `must_stay` is part of no larger subtree.  Linked processes are left apart if they have more than
        `largest_share` of the load, or if their ancestor's move is `refused`: one of them may still gain by leaving.
        """
        roots = {pid for pid in self._active if self.does_most_work(pid)}
        roots |= {root for root in self._ancestors_of_linked(largest_share) if root not in refused}
        found: dict[int, list[int]] = {}
        taken: set[int] = set()
        for members in sorted(map(self.members, sorted(roots)), key=len, reverse=True):
            if members[0] in taken or len(members) > MEMBERS_MAX:
                continue
            if len(members) == 1 or not any(map(must_stay, members)):
                found[members[0]] = members
                taken.update(members)
        return found

    def readers(self, pid: int, members: Iterable[int]) -> tuple[int, ...]:
        """Those of `members` that can read what the process writes."""
        if (writer := self._active.get(pid)) is None:
            return ()
        others = (one for one in members if one != pid and one in self._active)
        return tuple([one for one in others if writer.channels.writes & self._active[one].channels.reads])

    def piped_bytes(self, pid: int, members: Container[int]) -> float:
        """An estimate of what the process has passed to, or got from, stages of a pipeline that are not `members`."""
        others = {end for ends in self._pipes if pid in ends for end in ends if end not in members}
        return min(self._active[pid].io_bytes, sum(self._active[one].io_bytes for one in others)) if others else 0.0

    def is_streaming(self, pid: int) -> bool:
        """Whether the process is a stage of a pipeline that passes too much data to gain by running apart."""
        lost_s = io_loss_s(0, self.piped_bytes(pid, (pid,)), DEFAULT_LIMITS)
        return lost_s > _STARTUP_LOSS_S and 2 * lost_s > self._active[pid].cpu_s

    def is_unproven_stage(self, pid: int) -> bool:
        """Whether a pipe joins the process to a sibling, and both are too new to tell how much data they pass."""
        own = self._active.get(pid)
        if own is None or own.is_worker or own.cpu_s >= UNPROVEN_CPU_S:
            return False
        parent = self._parents[pid]
        is_fed = (parent, own.channels.standard_input) in self._new_outputs
        return is_fed or any((parent, output) in self._new_inputs for output in own.channels.outputs())

    def _demand(self, pid: int) -> float:
        return self._active[pid].demand if pid in self._active else 0.0

    def does_most_work(self, pid: int) -> bool:
        """Whether the descendants of the process, if any, only assist it."""
        if pid not in self._children:
            return True
        if (own := self._demand(pid)) < WORKING / 2:
            return False
        others = [self._demand(one) for one in self.members(pid)[1:]]
        return all(demand < WORKING for demand in others) and sum(others) <= ASSISTANCE * own

    def is_launcher(self, pid: int) -> bool:
        """Whether the process does little itself, and less than its descendants."""
        return self._demand(pid) < min(WORKING, sum(map(self._demand, self.members(pid)[1:])))

    def _ancestors_of_linked(self, largest_share: float) -> Iterator[int]:
        links = [*(_Link(ends, self._is_heavy(ends)) for ends in self._pipes), *self._shared_memory()]
        load = sum(one.demand for one in self._active.values())
        heavy = {self._common_ancestor(*link.ends): link.ends[0] for link in links if link.is_heavy}
        for root, end in heavy.items():
            if root is None or len(members := set(self.members(root))) > MEMBERS_MAX:
                continue
            linked = _reachable(end, [link.ends for link in links if members.issuperset(link.ends)])
            unrelated = sum(map(self._demand, members - linked - {root}))
            if unrelated < WORKING and not sum(map(self._demand, members)) > largest_share * load:
                yield root

    def _private_pipes(self) -> Iterator[tuple[int, int]]:
        """The writer and the reader of each channel that has one of each, unlike a common output or a queue."""
        writers: dict[int, list[int]] = defaultdict(list)
        readers: dict[int, list[int]] = defaultdict(list)
        for pid, one in self._active.items():
            if not one.is_worker and not self._has_many_children(pid):
                for channel in one.channels.writes ^ one.channels.reads:
                    (writers if channel in one.channels.writes else readers)[channel].append(pid)
        for channel, pids in writers.items():
            if len(pids) == len(readers[channel]) == 1:
                yield pids[0], readers[channel][0]

    def _has_many_children(self, pid: int) -> bool:
        return sum(child in self._active for child in self._children.get(pid, ())) >= _MANY_CHILDREN

    def _is_heavy(self, ends: tuple[int, int]) -> bool:
        """The kernel counts traffic by process.  A pipe has carried at most what the quieter of its ends has."""
        both = [self._active[pid] for pid in ends]
        are_siblings = self._parents[ends[0]] == self._parents[ends[1]]
        if (
            are_siblings
            and min(one.demand for one in both) >= WORKING
            and max(one.cpu_s for one in both) < UNPROVEN_CPU_S
        ):
            return True
        lost_s = min(io_loss_s(one.io_calls, one.io_bytes, DEFAULT_LIMITS) for one in both)
        return lost_s > max(_STARTUP_LOSS_S, HEAVY_LOSS * max(one.cpu_s for one in both))

    def _shared_memory(self) -> set[_Link]:
        first: dict[str, int] = {}
        pairs = ((first.setdefault(key, pid), pid) for pid, one in self._active.items() for key in one.channels.memory)
        return {_Link(ends, True) for ends in pairs if ends[0] != ends[1]}

    def _common_ancestor(self, one: int, other: int) -> int | None:
        above = self._lineage(one)
        return next((pid for pid in self._lineage(other) if pid in above), None)

    def _lineage(self, pid: int) -> list[int]:
        """The samples are of different moments, so a reused PID can close a circle."""
        found: list[int] = []
        while pid in self._parents and len(found) < MEMBERS_MAX:
            found.append(pid)
            pid = self._parents[pid]
        return found


def _reachable(start: int, pairs: list[tuple[int, int]]) -> set[int]:
    found = {start}
    while more := {end for ends in pairs if not found.isdisjoint(ends) for end in ends} - found:
        found |= more
    return found
