"""Accounting as a service of the daemon: logs and counts every move, samples the guests' CPU time, answers `report`."""

import asyncio
import itertools
import logging
from collections.abc import Callable
from typing import Any

import msgspec

from migrated.jail.placed_processes import PlacedGuest
from migrated.wire.loss_records import LossRecord, take_losses
from omdiscd.accounting import store
from omdiscd.accounting.counters import CounterKey, CounterRow, Counters
from omdiscd.balancing.guest_groups import guest_cpu_s
from omdiscd.balancing.sampling.sampler import cpu_used_s
from omdiscd.cluster.node import MemberView, ThisNode
from omdiscd.control.registry import Caller, Registry
from omdiscd.io.peer_server import PeerCaller, PeerRegistry
from omdiscd.migration.attempt import Attempt
from omdiscd.migration.service import Migration
from omprotocol.doctor_process import DOCTOR_PROCESS
from omprotocol.errors import EXIT_USAGE, MosixError
from omprotocol.rhythm import PACE, next_beat
from omprotocol.timeouts import scaled

log = logging.getLogger(__name__)
PEER_VERB = "accounting"
SAMPLE_S = 1.0
SAMPLES_PER_SAVE = 10
ANSWER_S = scaled(3.0)
ASKED_AT_ONCE = 64
DOCTOR_CPU_S = 1.0
"""A guest that uses more is not the doctor's test process, whatever its name."""


class NodeCounts(msgspec.Struct):
    """What one node has counted since the Unix time `since`."""

    since: float
    rows: list[CounterRow]


class Accounting:
    """The accounting service (see `omdiscd.cluster.service.Service`)."""

    def __init__(self, node: ThisNode, migration: Migration) -> None:
        self._node = node
        self._migration = migration
        self._counters = Counters(store.load(node.paths.state_dir))
        self._saved_changes = 0
        self._loss_listeners: list[Callable[[LossRecord], None]] = []
        migration.on_attempt(self._note)

    def on_loss(self, listener: Callable[[LossRecord], None]) -> None:
        """Call `listener` for each job of this node whose host was lost."""
        self._loss_listeners.append(listener)

    def register(self, verbs: Registry, peer_verbs: PeerRegistry) -> None:
        """Register the verb `report` and its peer verb."""
        verbs.add("report", self._report, "anyone")
        peer_verbs.add(PEER_VERB, self._asked)

    def on_member_change(self, member: MemberView, before: str | None) -> None:
        """Do nothing: each report queries the current members."""

    async def run(self) -> None:
        """Sample and store until cancelled."""
        try:
            for sample in itertools.count():
                self._sample_guests()
                self._count_losses()
                if sample % SAMPLES_PER_SAVE == 0:
                    self._save()
                await next_beat(PACE.of(SAMPLE_S))
        finally:
            self._save()

    def _note(self, attempt: Attempt) -> None:
        facts = msgspec.structs.asdict(attempt)
        if attempt.cause:
            del facts["frozen_ms"]
            log.warning("move.failed", extra=facts)
        else:
            del facts["cause"], facts["error"]
            log.info("move.done", extra=facts)
        if attempt.by == "doctor":
            return
        own = self._node.number
        # A user can request any node number, so only real nodes get a row.
        is_known = attempt.target == own or self._node.member(attempt.target) is not None
        self._counters.count_move(CounterKey(attempt.uid, own, attempt.target if is_known else 0), attempt.cause)

    def _count_losses(self) -> None:
        for loss in take_losses(self._node.paths.run_dir):
            key = CounterKey(loss.uid, self._node.number, loss.node)
            self._counters.count_loss(key, is_recovered=loss.is_recovered)
            for listener in self._loss_listeners:
                listener(loss)

    def _sample_guests(self) -> None:
        own = self._node.number
        used = {
            guest.migration_id: (CounterKey(guest.uid, guest.home, own), guest_cpu_s(guest.host_pid))
            for guest in self._migration.service.guests()
            if guest.home != own and guest.host_pid and not isinstance(guest, PlacedGuest)
            if guest.command != DOCTOR_PROCESS or guest_cpu_s(guest.host_pid) > DOCTOR_CPU_S
        }
        placed = {}
        for jail in self._migration.service.standing_accounts():
            key = CounterKey(jail.uid, jail.home, own)
            running_s = sum(cpu_used_s(pid, with_children=True) for pid in jail.running)
            used[jail.migration_id] = key, jail.usage.cpu_s + running_s
            placed[jail.migration_id] = key, jail.usage.jobs
        self._counters.charge(used)
        self._counters.count_placed(placed)

    def _save(self) -> None:
        if self._counters.changes != self._saved_changes:
            self._saved_changes = self._counters.changes
            store.save(self._node.paths.state_dir, self._counters.snapshot())

    def _own_counts(self) -> dict[str, Any]:
        self._count_losses()
        snapshot = self._counters.snapshot()
        plain: dict[str, Any] = msgspec.to_builtins(NodeCounts(snapshot.since, snapshot.rows))
        return plain

    async def _asked(self, _peer: PeerCaller, _args: dict[str, Any]) -> dict[str, Any]:
        return self._own_counts()

    async def _counts_of(self, node: int) -> dict[str, Any]:
        if node == self._node.number:
            return self._own_counts()
        answer = await self._node.call_peer(node, PEER_VERB, {}, ANSWER_S)
        try:
            plain: dict[str, Any] = msgspec.to_builtins(msgspec.convert(answer, NodeCounts))
        except msgspec.ValidationError as error:
            raise MosixError("bad-answer", f"Node {node} sent counters that cannot be read: {error}.") from None
        return plain

    async def _report(self, _caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        """{"nodes": {number: NodeCounts}, "missing": {number: why}} for all nodes, or for `node` alone."""
        only = args.get("node", 0)
        if not isinstance(only, int):
            raise MosixError("bad-request", "The node must be a number.", EXIT_USAGE)
        if only:
            return {"nodes": {str(only): await self._counts_of(only)}, "missing": {}}
        found: dict[str, Any] = {}
        missing: dict[str, str] = {}
        slots = asyncio.Semaphore(ASKED_AT_ONCE)

        async def ask(node: int) -> None:
            async with slots:
                try:
                    found[str(node)] = await self._counts_of(node)
                except MosixError as error:
                    missing[str(node)] = error.message

        async with asyncio.TaskGroup() as tasks:
            for node in {self._node.number, *(number for number, _address in self._node.nodes())}:
                tasks.create_task(ask(node))
        return {"nodes": found, "missing": missing}
