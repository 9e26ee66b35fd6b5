"""The migration service's queries to the balancer: placement, hints for the next host, objections to a move."""

import asyncio
import time
from collections.abc import Callable

import msgspec

from balancer.events import BalancerEvent, Place, PlaceWanted
from balancer.node import BalancerCore
from balancer.speed import relative_speed
from migrated.core.hints import NO_HINTS, Hints
from omdiscd.admin.interfaces import MigrationControl
from omdiscd.admin.service import AdminService
from omdiscd.balancing.arrivals import came_home
from omdiscd.balancing.sampling.sampler import cpu_used_s, resident_bytes
from omdiscd.core.admin_process import DEFAULT_RULES, ProcessRules
from omdiscd.migration.service import Placed
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

PLACE_S = scaled(15.0)
"""Longer than the core's timeouts for all the nodes it asks."""


class Advice:
    """Implements `omdiscd.migration.service.Advisor` with a `BalancerCore`.

    `feed` gives the core an event and carries out its commands. `notice_ends` reports the processes that have exited
    since the last tick.
    """

    def __init__(
        self,
        core: BalancerCore,
        administration: AdminService,
        migration: MigrationControl,
        feed: Callable[[BalancerEvent], None],
        notice_ends: Callable[[], None],
    ) -> None:
        self._core = core
        self._admin = administration
        self._migration = migration
        self._feed = feed
        self._report_exits = notice_ends
        self._waiting: dict[int, asyncio.Future[Placed]] = {}

    async def place(self, pid: int) -> Placed:
        """Choose the best node for a local process that has just started; returns the node and the lease."""
        settings = self._core.settings
        if settings.stay or settings.lstay:
            return Placed(self._core.node)
        rules = self._rules(pid)
        allowed = None
        if rules.migfilter:
            allowed = frozenset(node for node in (self._core.node, *self._core.members) if rules.allows(node))
        answer = self._waiting.get(pid)
        if answer is None:
            answer = self._waiting[pid] = asyncio.get_running_loop().create_future()
            self._report_exits()
            self._feed(PlaceWanted(pid, resident_bytes(pid), allowed))
        try:
            async with asyncio.timeout(PLACE_S):
                return await asyncio.shield(answer)
        except TimeoutError:
            return Placed(self._core.node)
        finally:
            self._waiting.pop(pid, None)

    def placed(self, command: Place) -> None:
        """Pass the core's answer to the waiting `place` call."""
        answer = self._waiting.get(command.token)
        if answer is not None and not answer.done():
            answer.set_result(Placed(command.node, command.ask_id))

    def hints(self, pid: int) -> Hints:
        """The history and settings of a process here, for the balancer of its next host."""
        guest = next((guest for guest in self._migration.guests() if guest.pid == pid), None)
        known = guest.hints if guest is not None else _of_rules(self._rules(pid))
        facts = self._core.subtree_of(pid, time.monotonic())
        if facts is not None and facts.pid == pid:
            known = msgspec.structs.replace(known, asked_cpus=facts.asked_cpus, asked_bytes=facts.asked_bytes)
            return msgspec.structs.replace(known, ask_id=0, cpu_s=facts.cpu_s, age_s=facts.age_s, left=facts.left)
        cpu_s = cpu_used_s(pid) * relative_speed(self._core.settings.speed)
        return msgspec.structs.replace(known, ask_id=0, cpu_s=known.cpu_s + cpu_s)

    def objection(self, pid: int, to: int) -> str:
        """Why another node's balancer may not move this process of ours to node `to`; empty when it may."""
        rules = self._rules(pid)
        if rules.lock:
            return "it is locked"
        return "" if to == self._core.node or rules.allows(to) else f"its user does not allow node {to}"

    def came_home(self, pid: int, host: int, hints: Hints) -> None:
        """Tell the core that a host has sent one of our processes home."""
        self._feed(came_home(pid, self._core.node, host, hints, self._core.settings.speed))

    def _rules(self, pid: int) -> ProcessRules:
        try:
            return self._admin.processes.rules(pid)
        except MosixError:
            return DEFAULT_RULES


def _of_rules(rules: ProcessRules) -> Hints:
    return msgspec.structs.replace(
        NO_HINTS,
        locked=rules.lock,
        decay=rules.decay,
        own_rate=rules.own_rate,
        own_interval_s=rules.own_interval_s,
    )
