"""Simulated jobs with children: turns the samples of their busy processes into those that the daemon would give."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from balancer.events import ProcessSample
from balancer.reasons import NotMoved
from balancer.subtrees import ActiveProcess, Forest, OpenChannels
from balancer.vetoes import NodeMoment, vetoes_of

_IDLE_PIDS = 1 << 20
_IDLE_BYTES = 1e6


class TreeShape(NamedTuple):
    """Each job is a chain of so many busy `stages`, of which each writes to its child, the next process by number."""

    stages: int = 1
    has_idle_child: bool = False

    def tree_of(self, pid: int) -> range:
        """The stages of the job that the process belongs to."""
        first = pid - (pid - 1) % self.stages
        return range(first, first + self.stages)


SINGLE = TreeShape()


def in_subtrees(
    samples: Sequence[ProcessSample], shape: TreeShape, roots: Mapping[int, int], largest_share: float
) -> tuple[ProcessSample, ...]:
    """The samples of a node, with idle children and subtrees.  `roots`: for each process away, that of its move."""
    busy = {one.pid: one for one in samples if not one.yields}
    parents = {pid: pid - 1 if pid > tree[0] else 0 for tree in map(shape.tree_of, busy) for pid in tree}
    found = {one.pid: replace(one, vetoes=(NotMoved.WITH_CHILDREN(),)) for one in samples}
    for pid in busy if shape.has_idle_child else ():
        parents[child := pid + _IDLE_PIDS] = pid
        found[child] = ProcessSample(child, busy[pid].home, 0.0, 0.0, _IDLE_BYTES, busy[pid].age_s, is_idle=True)
    pipes = {pid: OpenChannels(frozenset({parents[pid]}), frozenset({pid})) for pid in busy}
    forest = Forest(parents, {p: ActiveProcess(1.0, one.cpu_s, 0.0, one.io_bytes, pipes[p]) for p, one in busy.items()})
    guests = {roots[pid]: forest.members(roots[pid]) for pid in busy if pid in roots}
    for root, members in (guests or forest.subtrees(lambda pid: pid not in found, largest_share)).items():
        for sample in (found[pid] for pid in members if pid in found):
            sample.vetoes, sample.root = (), 0 if sample.pid == root else root
            sample.circumstances = replace(sample.circumstances, is_unproven_stage=forest.is_unproven_stage(sample.pid))
            sample.readers = forest.readers(sample.pid, members)
            sample.piped_bytes = forest.piped_bytes(sample.pid, members)
    return tuple(found.values())


def with_vetoes(samples: Sequence[ProcessSample], moment: NodeMoment) -> tuple[ProcessSample, ...]:
    """The samples of a node, with the first veto of each subtree."""
    subtrees: dict[int, list[ProcessSample]] = {}
    for sample in sorted(samples, key=lambda one: bool(one.root)):
        subtrees.setdefault(sample.root or sample.pid, []).append(sample)
    vetoes = {root: next(vetoes_of(members, moment), "") for root, members in subtrees.items()}
    return tuple(replace(one, vetoes=(why,)) if (why := vetoes[one.root or one.pid]) else one for one in samples)
