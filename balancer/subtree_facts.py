"""Adds up the facts of a subtree's members, so that a decision can treat the subtree like one process."""

from collections.abc import Iterable, Sequence

import msgspec

from balancer.facts import ProcessFacts


def combined(members: Sequence[ProcessFacts], pipes: Sequence[tuple[int, int]]) -> ProcessFacts:
    """The facts of a subtree.  Its root comes first in `members`; `pipes` are the pairs of them that exchange data.

    The member with the most CPU time stands for its future, and the root for its earlier moves.
    """
    root = members[0]
    if len(members) == 1:
        return root
    main = max(members, key=lambda one: one.cpu_s)
    of_bytes = _outward_shares({one.pid: one.io_bytes_per_s for one in members}, pipes)
    of_calls = _outward_shares({one.pid: one.io_calls_per_s for one in members}, pipes)
    # One large write can take many reads.
    of_calls = {pid: min(share, of_bytes[pid]) for pid, share in of_calls.items()}
    demand = sum(one.demand for one in members)
    allowed = [one.allowed for one in members if one.allowed is not None]
    return msgspec.structs.replace(
        root,
        descendants=tuple([one.pid for one in members[1:]]),
        cpu_s=sum(one.cpu_s for one in members),
        recent_cpu_s=sum(one.recent_cpu_s for one in members),
        considered_cpu_s=sum(one.considered_cpu_s for one in members),
        demand=demand,
        rss_bytes=sum(one.rss_bytes for one in members),
        soon_bytes=sum(one.soon_bytes for one in members),
        asked_bytes=sum(one.asked_bytes for one in members),
        asked_cpus=max(one.asked_cpus for one in members),
        io_calls_per_s=sum(one.io_calls_per_s * of_calls[one.pid] for one in members),
        io_bytes_per_s=sum(one.io_bytes_per_s * of_bytes[one.pid] for one in members),
        program_loss=sum(one.program_loss * of_calls[one.pid] * one.demand for one in members) / max(demand, 0.01),
        allowed=frozenset.intersection(*allowed) if allowed else None,
        avoided=frozenset.union(*(one.avoided for one in members)),
        stalled_on=frozenset.union(*(one.stalled_on for one in members)),
        also_allowed=frozenset.intersection(*(one.also_allowed for one in members)),
        held=any(one.held for one in members),
        may_hold=all(one.may_hold for one in members),
        remaining_s=main.remaining_s,
        is_sure=main.is_sure,
    )


def _outward_shares(traffic: dict[int, float], pipes: Iterable[tuple[int, int]]) -> dict[int, float]:
    """By PID, the part of a member's traffic that leaves the subtree.

    The kernel counts by process, so a pipe is taken to carry as much as both of its ends have left to explain.
    """
    left = dict(traffic)
    for ends in pipes:
        inside = min(left.get(pid, 0.0) for pid in ends)
        left |= {pid: left.get(pid, 0.0) - inside for pid in ends}
    return {pid: left[pid] / total if total > 0 else 1.0 for pid, total in traffic.items()}
