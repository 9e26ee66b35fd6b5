"""Sends a guest home when the workers that it has started crowd its host (see `balancer.guest_workers`).

The host sees the workers and asks.  Home decides, and restores the tree in place or leaves it where it is.
"""

import logging
import time
from typing import Any

from balancer.guest_workers import reason_to_return
from balancer.node import BalancerCore
from omdiscd.admin.interfaces import GuestHere, MigrationControl
from omdiscd.balancing.advice import Advice
from omdiscd.balancing.facts import ProcessFactsOfHere
from omdiscd.cluster.node import ThisNode
from omdiscd.io.peer_server import PeerCaller, PeerRegistry
from omdiscd.migration.attempt import Attempt
from omdiscd.migration.service import HOMEWARD_S
from omprotocol.errors import MosixError
from omprotocol.peer import no_progress
from omprotocol.rhythm import PACE, next_beat

log = logging.getLogger(__name__)
PEER_VERB = "spread-workers"
EVERY_S = 1.0
FIRST_REST_S = 30.0
"""After a refusal or a failure.  It doubles with each further one."""


class GuestWorkers:
    """Both ends of the peer verb `spread-workers`.  One per daemon."""

    def __init__(
        self, core: BalancerCore, node: ThisNode, migration: MigrationControl, advice: Advice, facts: ProcessFactsOfHere
    ) -> None:
        self._facts = facts
        self._core = core
        self._node = node
        self._migration = migration
        self._advice = advice
        self._rests: dict[int, tuple[float, float]] = {}
        """By guest: the end and the length of its rest."""
        self._sent_by_balancer: set[int] = set()

    def note_move(self, attempt: Attempt) -> None:
        """Remember what the balancer has sent away.  A tree that its user has moved stays together."""
        if attempt.error:
            return
        if attempt.by != "balancer":
            self._sent_by_balancer.discard(attempt.pid)
        elif attempt.origin == self._node.number:
            self._sent_by_balancer &= {one.pid for one in self._migration.away()}
            self._sent_by_balancer.add(attempt.pid)

    def register(self, peer_verbs: PeerRegistry) -> None:
        """Add the verb."""
        peer_verbs.add(PEER_VERB, self._bring_home)

    async def run(self) -> None:
        """Watch the guests until cancelled.  One goes at a time, so that the next is judged by the new load."""
        while True:
            await next_beat(PACE.of(EVERY_S))
            if not self._core.policy.ushers or self._core.has_room():
                continue
            guests = [guest for guest in self._migration.guests() if guest.home != self._node.number]
            self._rests = {guest.pid: self._rests[guest.pid] for guest in guests if guest.pid in self._rests}
            for guest in guests:
                if why := self._reason(guest, time.monotonic()):
                    await self._ask_home(guest, why)
                    break

    def _reason(self, guest: GuestHere, now: float) -> str:
        if guest.hints.locked or now < self._rests.get(guest.pid, (0.0, 0.0))[0]:
            return ""
        tracked = self._core.processes.subtree(guest.pid)[1:]
        tree = [facts for one in tracked if (facts := one.facts(now)) is not None]
        if len(tree) < 2:
            return ""
        view = self._core.view(now, also=guest.home)
        return reason_to_return(view, guest.home, tree, self._facts.forest.subtrees().values())

    async def _ask_home(self, guest: GuestHere, why: str) -> None:
        failure = ""
        try:
            await self._node.call_peer(guest.home, PEER_VERB, {"pid": guest.home_pid}, HOMEWARD_S)
        except MosixError as error:
            failure = error.message
        rest_s = max(FIRST_REST_S, 2 * self._rests.get(guest.pid, (0.0, 0.0))[1])
        self._rests[guest.pid] = time.monotonic() + rest_s, rest_s
        log.info("balancer.spread_workers", extra={"pid": guest.pid, "why": why, "failed": failure})

    async def _bring_home(self, peer: PeerCaller, args: dict[str, Any]) -> dict[str, Any]:
        away = next(
            (one for one in self._migration.away() if (one.pid, one.node) == (args.get("pid"), peer.node)), None
        )
        if away is None:
            raise MosixError("no-such-process", f"No such process of this node is on node {peer.node}.", 255)
        settings = self._core.settings
        if settings.stay or settings.lstay:
            objection = "its workers could not leave home again (stay)"
        elif away.members and away.pid not in self._sent_by_balancer:
            objection = "it was moved together with its children"
        else:
            objection = self._advice.objection(away.pid, self._node.number)
        if objection:
            raise MosixError("unwanted", f"Process {away.pid} stays on node {peer.node}: {objection}.", 255)
        return dict(await self._migration.move(away.pid, "home", no_progress, self._advice.hints(away.pid)))
