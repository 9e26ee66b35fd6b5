"""The default policy (docs/dev/balancing.md).

A process moves when the progress gained per second, times its expected duration, exceeds the cost of the move, and the
target is still less loaded after receiving it. Old, small, CPU-bound processes go first. The target is chosen at random
among the nearly best, because the best node would be overloaded if all nodes chose it.
"""

from balancer.candidates import pair_reason, peer_reason, process_reason
from balancer.cost import share
from balancer.draw import Draw
from balancer.facts import MoveTo, OwnFacts, PeerFacts, ProcessFacts, Stay, View, speed_at
from balancer.gossip import GossipPlan
from balancer.memory import slowdown
from balancer.placement import place
from balancer.prospect import Prospect, backlog_s, too_far
from balancer.reasons import NotMoved
from balancer.trace import Trace

SLACK = 0.25  # a load this close to a whole number of processes counts as that number


def _paging(view: View) -> bool:
    """True if memory is short here and the nodes have swap. A target then needs no free memory; its cost decides."""
    return view.limits.overcommit and slowdown(view.own.mem_used, view.own.mem_total) > 1


def _has_faster_core(peer: PeerFacts, own: OwnFacts) -> bool:
    """True if some process here has a hyperthread or an efficiency core, and an idle core of the peer is faster."""
    uses_slow_cpu = min(own.load, own.cpus) >= own.topology.fast + 1 - SLACK
    has_idle_core = peer.load + 1 <= peer.topology.fast_cpus(peer.cpus) + SLACK
    return uses_slow_cpu and has_idle_core and peer.speed > speed_at(own, own.cpus)


def _only_moves_overload(process: ProcessFacts, peer: PeerFacts, view: View) -> bool:
    """The margin of `_is_candidate` is for one busy thread.  A subtree or a process with more needs it for all."""
    own, after = view.own, peer.load + process.demand
    if process.demand <= 1 + SLACK or after <= peer.cpus + SLACK:
        return False
    here = own.load / own.cpus / speed_at(own, own.load) * slowdown(own.mem_used, own.mem_total)
    return (after + view.limits.hysteresis * process.demand) / peer.cpus / speed_at(peer, after) >= here


class OursPolicy:
    """Weighs a move's expected gain over the process's remaining life against its measured cost."""

    name = "ours"
    asks_first = True
    ushers = True
    compares = False
    plan = GossipPlan(urgent=True)

    def choose_move(self, view: View, draw: Draw, trace: Trace | None) -> MoveTo | Stay:
        peers = [peer for peer in view.peers if self._is_candidate(view, peer, trace)]
        if not peers:
            return Stay(NotMoved.NODES_BUSY())
        best: tuple[float, float, ProcessFacts, list[tuple[float, int]]] | None = None
        backlog = backlog_s(view)
        for process in view.processes:
            offer = self._best_for(view, process, peers, backlog, trace)
            if offer is not None and (best is None or offer[0] > best[0]):
                best = (offer[0], offer[1], process, offer[2])
        if best is None:
            return Stay(NotMoved.DOES_NOT_PAY())
        _, gain, process, rated = best
        limits = view.limits
        lowest = min(rated)[0]
        near = [
            node for cost, node in rated if cost <= lowest + max(limits.near_best * abs(lowest), limits.near_best_floor)
        ]
        targets = draw.sample(near, limits.tries)
        if len(targets) < limits.tries:
            rest = sorted(pair for pair in rated if pair[1] not in near)
            targets += [node for _, node in rest[: limits.tries - len(targets)]]
        why = f"saves {gain:.2f} s of waiting over its expected life"
        step = "paging" if _paging(view) else "load"
        return MoveTo(process.pid, tuple(targets), why, step, gain)

    @staticmethod
    def _is_candidate(view: View, peer: PeerFacts, trace: Trace | None) -> bool:
        """The peer must be less loaded by 1.3 processes (MOSIX's rule), or have an idle CPU while work is queued here.

        Checked once for all processes.
        """
        reason = peer_reason(peer, view.limits)
        if reason:
            if trace is not None:
                trace.note("node", reason, node=peer.node)
            return False
        own = view.own
        own_speed, peer_speed = speed_at(own, own.load), speed_at(peer, peer.load + 1)
        here = own.load / own.cpus / own_speed * slowdown(own.mem_used, own.mem_total)
        there = (peer.load + 1) / peer.cpus / peer_speed
        # A process that only lacks a fast core must not go to a slower processor, though the others would gain.
        if own.load < own.cpus + (1 - SLACK if own.topology.fast < own.cpus else 0):
            here = share(own.load, own_speed, own.cpus) * slowdown(own.mem_used, own.mem_total)
            there = share(peer.load + 1, peer_speed, peer.cpus)
        fills_idle_cpu = own.load >= own.cpus + 1 - SLACK and peer.load + 1 <= peer.cpus + SLACK
        # The work of one move must not be the reason for the next.
        margin = view.limits.hysteresis / min(1.0, own.cpus) + own.serving_load / own.cpus / own_speed
        better = here - there > (0.0 if fills_idle_cpu else margin)
        better = better or _has_faster_core(peer, own)
        if trace is not None:
            trace.note(
                "node",
                f"would be {'faster' if better else 'no faster' if there >= here else 'hardly faster'};"
                f" it would be loaded {there:.2f} with one more, {here:.2f} here",
                node=peer.node,
                value=here - there,
            )
        return better

    @staticmethod
    def _best_for(
        view: View, process: ProcessFacts, peers: list[PeerFacts], backlog: float, trace: Trace | None
    ) -> tuple[float, float, list[tuple[float, int]]] | None:
        """Return (rank, gain, rated targets) for moving this process, or None.

        The rank uses its whole expected life.
        """
        own, limits = view.own, view.limits
        prospect = Prospect(view, process, backlog)
        reason = process_reason(process, own, view.move_cost.seconds(process.rss_bytes), limits) or prospect.too_young()
        if reason:
            if trace is not None:
                trace.note("process", reason, pid=process.pid)
            return None
        paging = _paging(view)
        rated: list[tuple[float, int]] = []
        best = (0.0, 0.0)  # gain and rank
        for peer in peers:
            reason = pair_reason(process, peer, view.nodes, limits, paging=paging) or too_far(process, peer)
            if not reason and _only_moves_overload(process, peer, view):
                reason = "that node would then be as overloaded as this one is now"
            if reason:
                if trace is not None:
                    trace.note("pair", reason, pid=process.pid, node=peer.node)
                continue
            added, loss, gain, needed = prospect.offer(peer)
            cost_s, lasting_s = prospect.cost_and_lasting_s(peer.move_cost or view.move_cost)
            pays = gain > max(needed, limits.min_gain)
            if trace is not None:
                trace.note(
                    "pair",
                    f"{prospect.saved:.2f} saved here, {added:.2f} added there, {loss:.3f} lost to calls home,"
                    f" for {lasting_s:.1f} s against {needed:.2f} s of moving:"
                    f" {'pays' if pays else 'does not pay'}",
                    pid=process.pid,
                    node=peer.node,
                    value=gain,
                )
            if pays:
                # A slow link costs what it adds to the move, spread over the time that the move pays for.
                by_link = max(0.0, cost_s - prospect.cost_s) / lasting_s if peer.link.is_slow else 0.0
                rated.append((added + loss + by_link, peer.node))
                best = max(best, (gain, gain / lasting_s * prospect.life_s / cost_s))
        return (best[1], best[0], rated) if rated else None

    def choose_place(
        self, view: View, rss_bytes: float, allowed: frozenset[int] | None, draw: Draw, trace: Trace | None
    ) -> tuple[int, ...]:
        return place(view, rss_bytes, allowed, draw, trace)
