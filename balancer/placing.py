"""Placement in progress: requests leases from the nodes the policy chose, in turn or all at once to compare."""

from balancer.core_state import CoreState
from balancer.events import AskLease, Command, LeaseAnswered, Place, PlaceWanted, ReleaseLease
from balancer.leases import LeaseAsk
from balancer.outgoing import Placing

MAX_WAITING = 1024
STARTED_S = 0.05  # a program shows up in the samples this long after it was started
ANY_LOAD = 1e6


class PlacingDesk:
    """The programs waiting for a placement. A component of `BalancerCore`."""

    def __init__(self, core: CoreState) -> None:
        self._core = core
        self._by_token: dict[int, Placing] = {}
        self._by_ask: dict[int, Placing] = {}
        self._starts: dict[int, float] = {}  # token -> when

    @property
    def starting(self) -> int:
        """The number of programs placed on this node that no sample has shown yet."""
        return len(self._starts)

    def known(self) -> list[int]:
        """Tokens of the programs that `starting` counts."""
        return list(self._starts)

    def ended(self, token: int) -> None:
        """Stop counting a program that exited before it was sampled."""
        self._starts.pop(token, None)

    def knows(self, ask_id: int) -> bool:
        """True if this lease request belongs to a placement."""
        return ask_id in self._by_ask

    def tick(self, now: float) -> None:
        """After a round of samples, forget the programs it includes and the placements that timed out."""
        if self._starts:
            self._starts = {token: at for token, at in self._starts.items() if now - at < STARTED_S}
        if self._by_token:
            late_s = 10 * self._core.settings.ask_timeout_s
            for placing in [p for p in self._by_token.values() if now - p.since > late_s]:
                self._drop(placing)

    def wanted(self, event: PlaceWanted, now: float) -> list[Command]:
        """Start placing a new program."""
        core = self._core
        allowed_here = event.allowed is None or core.node in event.allowed
        fits_here = not core.policy.compares and allowed_here and core.has_room(1, event.rss_bytes)
        if fits_here or len(self._by_token) >= MAX_WAITING:
            return self._here(event.token, now)
        targets = core.policy.choose_place(core.view(now), event.rss_bytes, event.allowed, core.draw, None)
        if not targets:
            return self._here(event.token, now)
        if not core.policy.asks_first:
            node = targets[0]
            core.peers.tell(node, core.peers.load_of(node, core.gossip) + 1, now)
            return [Place(event.token, node)]
        placing = Placing(event.token, event.rss_bytes, targets, core.policy.compares, now)
        self._by_token[event.token] = placing
        return self._ask_all(placing, now) if placing.compares else self._ask_next(placing, now)

    def answered(self, event: LeaseAnswered, now: float) -> list[Command]:
        """Handle the answer to a placement's lease request."""
        placing = self._by_ask.pop(event.ask_id)
        node = placing.ask_ids.pop(event.ask_id)
        self._core.peers.tell(node, event.load + event.granted, now)
        if placing.compares:
            placing.answers.append((event.load if event.granted else ANY_LOAD, node, event.ask_id))
            return self._compare(placing, now)
        if not event.granted:
            return self._ask_next(placing, now)
        self._drop(placing)
        return [Place(placing.token, node, event.ask_id)]

    def _here(self, token: int, now: float) -> list[Command]:
        self._starts[token] = now
        return [Place(token, self._core.node)]

    def _drop(self, placing: Placing) -> None:
        self._by_token.pop(placing.token, None)
        for ask_id in placing.ask_ids:
            self._by_ask.pop(ask_id, None)

    def _ask(self, placing: Placing, node: int, load_seen: float) -> Command:
        core = self._core
        ask_id = core.next_ask_id()
        step = "paging" if core.settings.limits.overcommit else "load"
        placing.ask_ids[ask_id] = node
        self._by_ask[ask_id] = placing
        ask = LeaseAsk(core.node, ask_id, 1.0, placing.rss_bytes, load_seen, step, core.settings.place_lease_s)
        return AskLease(node, ask, core.settings.ask_timeout_s)

    def _ask_next(self, placing: Placing, now: float) -> list[Command]:
        if not placing.waiting:
            self._drop(placing)
            return self._here(placing.token, now)
        node = placing.waiting.pop(0)
        return [self._ask(placing, node, self._core.peers.load_of(node, self._core.gossip))]

    def _ask_all(self, placing: Placing, now: float) -> list[Command]:
        core = self._core
        commands: list[Command] = []
        for node in placing.waiting:
            if node == core.node:
                placing.answers.append((core.load(), node, 0))
            else:
                commands.append(self._ask(placing, node, ANY_LOAD))
        placing.waiting = []
        return commands or self._compare(placing, now)

    def _compare(self, placing: Placing, now: float) -> list[Command]:
        if placing.ask_ids:
            return []
        self._drop(placing)
        core = self._core
        load, chosen, chosen_ask = min(placing.answers)
        commands: list[Command] = [
            ReleaseLease(node, ask_id)
            for answer, node, ask_id in placing.answers
            if ask_id and ask_id != chosen_ask and answer < ANY_LOAD
        ]
        if chosen == core.node or load >= ANY_LOAD:
            return commands + self._here(placing.token, now)
        return [*commands, Place(placing.token, chosen, chosen_ask)]
