"""Outgoing migrations: requests a lease from each target of a decision in turn, starts the move and tracks it.

Only one lease request is open at a time, so that the next decision knows its answer. Several moves may run at once, so
that a burst of processes is spread within seconds.
"""

from balancer.core_state import CoreState
from balancer.events import AskLease, Command, LeaseAnswered, MoveEnded, ReleaseLease, StartMove
from balancer.facts import MoveTo, ProcessFacts
from balancer.leases import LEASE_S, LeaseAsk
from balancer.links import HOME_BYTES_PER_S
from balancer.memory import GROWING_PER_S, room_needed
from balancer.outgoing import Outgoing
from balancer.processes import TrackedProcess
from balancer.ring import MoveOutcome
from balancer.sent_share import SentShare

LANDED_S = 3.0
"""Seconds after a successful move until its lease is released.

By then the target has counted the guest; a guest that exits sooner is never sampled and would leave its lease unused.
"""
LINK_QUEUE_S = 2.0
"""No move starts while those in progress need the link for longer than this.

That keeps the link busy while some of them dump or restore, and bounds the time for which they delay each other.
"""


class Departures:
    """The moves from this node that are being prepared or in progress. A component of `BalancerCore`."""

    def __init__(self, core: CoreState) -> None:
        self._core = core
        self._asking: Outgoing | None = None
        self._moving: dict[int, Outgoing] = {}
        self._tracked: dict[
            int, TrackedProcess
        ] = {}  # of the moving processes, which drop out of the samples while frozen
        self._sent = SentShare()
        self._backoff_until = 0.0
        self._due_releases: list[tuple[float, ReleaseLease]] = []

    def __contains__(self, pid: int) -> bool:
        return pid in self._moving or any(pid in out.process.descendants for out in self._moving.values())

    @property
    def is_full(self) -> bool:
        """True while no further move may start: a lease request is open, or the moves in progress reach the limits.

        As far as the link allows, there is one move for each processor.  A node with few has more if they are small.
        Urgent moves go one at a time, since a process cannot be paused between the start of its move and the freeze.
        """
        if self._asking is not None or any(out.is_urgent for out in self._moving.values()):
            return True
        if sum(map(self._link_s, self._moving.values())) > LINK_QUEUE_S:
            return True
        limits, cost = self._core.settings.limits, self._core.move_cost
        if len(self._moving) < self._core.settings.cpus:
            return False
        under_way = sum(out.process.rss_bytes for out in self._moving.values())
        sending_s = under_way * cost.s_per_byte + cost.transfer_s(under_way)
        return len(self._moving) >= limits.moves_at_once or sending_s > limits.sending_s

    def _link_s(self, out: Outgoing) -> float:
        share = self._sent.of(out.program, is_first=out.is_first)
        return share * out.process.rss_bytes / (self._core.peers.links.of(out.asked).bytes_per_s or HOME_BYTES_PER_S)

    def may_begin(self, now: float) -> bool:
        """True when a decision may send another process away now."""
        return now >= self._backoff_until and not self.is_full

    def is_asking_for(self, pid: int) -> bool:
        """Whether the open lease request is for this process."""
        return self._asking is not None and pid in (self._asking.process.pid, *self._asking.process.descendants)

    def pids(self) -> list[int]:
        """The roots of the subtrees that are being moved."""
        return list(self._moving)

    def members(self) -> list[int]:
        """All processes that are being moved."""
        return [pid for root, out in self._moving.items() for pid in (root, *out.process.descendants)]

    def facts_of(self, pid: int) -> ProcessFacts | None:
        """A subtree that is being moved, as the decision saw it."""
        return self._moving[pid].process if pid in self._moving else None

    def process_of(self, pid: int) -> TrackedProcess | None:
        """The last known state of the main process of a subtree that is being moved."""
        return self._tracked.get(pid)

    def load(self) -> float:
        """The load that departing processes still put on this node."""
        tracked = self._core.processes.tracked
        return sum(tracked[pid].demand for pid in self.members() if pid in tracked)

    def heading_for(self) -> dict[int, float]:
        """The load that departing processes will add to each target node."""
        loads: dict[int, float] = {}
        for out in self._moving.values():
            loads[out.asked] = loads.get(out.asked, 0.0) + out.process.demand
        return loads

    def bytes(self) -> float:
        """The memory that departing processes will free on this node."""
        tracked = self._core.processes.tracked
        return sum(out.process.rss_bytes for pid, out in self._moving.items() if pid in tracked)

    def begin(self, move: MoveTo, process: ProcessFacts, now: float) -> list[Command]:
        """Carry out a decision: request a lease, or start the move at once if the policy uses no leases."""
        core = self._core
        out = Outgoing(move, process, now)
        if core.policy.asks_first:
            return self._ask_next(out, now)
        target = out.next_target(0, now)
        core.peers.tell(target, core.peers.load_of(target, core.gossip) + process.demand, now)
        return [self._start(out, target)]

    def answered(self, event: LeaseAnswered, now: float) -> list[Command]:
        """Handle the answer to a lease request: start the move, or try the next target."""
        core, out = self._core, self._asking
        if out is None or out.ask_id != event.ask_id or out.asked != event.node:
            return [ReleaseLease(event.node, event.ask_id)] if event.granted else []
        if not event.granted:
            core.peers.tell(event.node, event.load, now)
            out.refusals.append(f"node {event.node}: {event.reason or 'no room'}")
            return self._ask_next(out, now)
        self._asking = None
        core.peers.tell(event.node, event.load + out.process.demand, now)
        if out.process.pid not in core.processes.tracked:
            core.ring.note(out.move, MoveOutcome("dropped", "not moved: it ended or became idle meanwhile"))
            return [ReleaseLease(event.node, event.ask_id)]
        return [self._start(out, event.node)]

    def ended(self, event: MoveEnded, now: float) -> list[Command]:
        """Record the end of a move. Its lease is released at once after a failure, after LANDED_S otherwise."""
        out = self._moving.pop(event.pid, None)
        self._tracked.pop(event.pid, None)
        release = [ReleaseLease(event.node, out.ask_id)] if out is not None and out.ask_id else []
        if out is not None:
            self._core.ring.note(out.move, _outcome(event))
        if event.ok:
            if out is not None and event.size_bytes > 0 and out.process.rss_bytes > 0:
                self._sent.learn(
                    out.program, event.node, event.size_bytes / out.process.rss_bytes, is_first=out.is_first
                )
            self._due_releases += [(now + LANDED_S, command) for command in release]
            return []
        if event.has_stalled and out is not None and out.program:
            self._core.history.stalled(out.program, event.node, now)
        self._backoff_until = now + self._core.settings.rest_after_refusal_s
        return list(release)

    def release_landed(self, now: float) -> list[Command]:
        """Release the leases of moves that succeeded at least LANDED_S ago."""
        due = [command for at, command in self._due_releases if at <= now]
        self._due_releases = [(at, command) for at, command in self._due_releases if at > now]
        return list(due)

    def lost(self, nodes: set[int], now: float) -> list[Command]:
        """Handle the loss of members: if the open lease request went to one of them, try the next target."""
        out = self._asking
        if out is None or out.asked not in nodes:
            return []
        out.refusals.append(f"node {out.asked}: it is down")
        return self._ask_next(out, now)

    def give_up_overdue(self, now: float) -> None:
        """Forget lease requests and moves that have timed out."""
        settings = self._core.settings
        if self._asking is not None and now - self._asking.asked_at > 3 * settings.ask_timeout_s:
            silent = MoveOutcome("dropped", f"not moved: node {self._asking.asked} did not answer")
            self._core.ring.note(self._asking.move, silent)
            self._asking = None
        for pid in [pid for pid, out in self._moving.items() if now - out.started_at > settings.move_timeout_s]:
            overdue = MoveOutcome(
                "dropped", f"the move had not ended after {settings.move_timeout_s:.0f} s; see the log"
            )
            self._core.ring.note(self._moving.pop(pid).move, overdue)
            del self._tracked[pid]

    def _ask_next(self, out: Outgoing, now: float) -> list[Command]:
        core = self._core
        node = out.next_target(core.next_ask_id(), now)
        if not node:
            core.ring.note(
                out.move, MoveOutcome("refused", f"not moved: no node accepted it ({'; '.join(out.refusals)})")
            )
            self._asking = None
            self._backoff_until = now + core.settings.rest_after_refusal_s
            return []
        self._asking = out
        core.ring.note(out.move, MoveOutcome("asking", f"asking node {node} for room"))
        process = out.process
        asked_bytes = process.asked_bytes if out.move.step == "load" else 0.0
        cost = core.peers.costs.of(node)
        ask = LeaseAsk(
            core.node,
            out.ask_id,
            process.demand,
            room_needed(
                process.rss_bytes, process.soon_bytes, emergency=out.move.step == "memory", asked_bytes=asked_bytes
            ),
            core.peers.load_of(node, core.gossip),
            out.move.step,
            LEASE_S + 3 * (cost.seconds(process.rss_bytes) + cost.transfer_s(process.rss_bytes)),
            process.home,
            tuple([release.ask_id for _, release in self._due_releases if release.node == node]),
        )
        return [AskLease(node, ask, core.settings.ask_timeout_s)]

    def _start(self, out: Outgoing, node: int) -> StartMove:
        process = out.process
        self._moving[process.pid] = out
        members = self._core.processes.subtree(process.pid)
        main = self._tracked[process.pid] = max(members, key=lambda one: one.cpu_s)
        out.program = main.sample.program if main.sample is not None else ""
        out.is_first = self._sent.is_first(out.program, node)
        is_growing = sum(one.recent_growth_per_s() for one in members) >= GROWING_PER_S
        out.is_urgent = is_growing and (any(one.held_until for one in members) or not self._core.has_memory())
        for tracked in members:
            tracked.held_until = 0.0  # a move resumes it first
        self._core.ring.note(out.move, MoveOutcome("moving", f"moving to node {node}"))
        floors = self._core.peers.floors
        floors[node] = floors.get(node, 0.0) + process.demand
        return StartMove(
            process.pid, node, out.ask_id, out.move.why, out.move.step, process.left, out.is_urgent, process.descendants
        )


def _outcome(event: MoveEnded) -> MoveOutcome:
    if not event.ok:
        return MoveOutcome("failed", f"the move to node {event.node} failed: {event.reason}")
    frozen = f", frozen for {event.frozen_s * 1e3:.0f} ms" if event.frozen_s > 0 else ""
    copied = f" after {event.transfer_s:.1f} s of copying" if frozen and event.transfer_s > 0 else ""
    return MoveOutcome("moved", f"moved to node {event.node}{frozen}{copied}")
