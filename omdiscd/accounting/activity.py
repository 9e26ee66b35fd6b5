"""Records what this node has been doing in the last minutes, for `node.details`: load, moves, starts, waiting jobs."""

import asyncio
import contextlib
import math
import os
import time
from collections import Counter, defaultdict, deque
from collections.abc import Hashable
from typing import Final, NamedTuple

import msgspec

from migrated.jail.guest_records import Away
from migrated.jail.placed_processes import PlacedAway
from migrated.wire.loss_records import LossRecord
from omdiscd.admin.interfaces import Usage
from omdiscd.admin.service import AdminService
from omdiscd.cluster.node import MemberView
from omdiscd.control.registry import Registry
from omdiscd.core.admin_load import shown_load
from omdiscd.core.recent_events import RecentEvents
from omdiscd.io.peer_server import PeerRegistry
from omdiscd.migration.attempt import Attempt
from omdiscd.migration.service import Migration
from omprotocol.doctor_process import DOCTOR_PROCESS
from omprotocol.node_activity import LOAD_STEP_S, LOAD_STEPS, NodeActivity, NodeEvent, WaitingJobs
from omprotocol.reason import as_utf8
from omprotocol.rhythm import next_beat
from omprotocol.timeouts import scaled

SHIMS_AT_ONCE: Final = 16
SHIMS_S: Final = scaled(1.0)
"""How long all shims together may take to answer.  Less than another node waits for this node's details."""
ASKED_SINGLY_MAX: Final = 32
REMEMBER_S: Final = 2.0
_NAME_CHARACTERS: Final = 32


class _Jobs(NamedTuple):
    host: int
    number: int
    usage: Usage

    @property
    def is_recoverable(self) -> bool:
        return self.usage.outlook.repeat_s is not None


class ActivityRecorder:
    """See `omdiscd.cluster.service.Service`, and `omdiscd.services.node_directory.ActivitySource`."""

    def __init__(self, admin: AdminService, migration: Migration) -> None:
        self._admin = admin
        self._migration = migration
        self._events = RecentEvents()
        self._loads: deque[int] = deque(maxlen=LOAD_STEPS)
        self._starts = 0
        self._starts_per_s = 0.0
        self._jobs: list[_Jobs] = []
        self._asked_at = -math.inf
        migration.on_attempt(self._note_attempt)

    def register(self, verbs: Registry, peer_verbs: PeerRegistry) -> None:
        """It has no verbs of its own."""

    def on_member_change(self, member: MemberView, before: str | None) -> None:
        """It records only this node."""

    async def run(self) -> None:
        """Sample until cancelled."""
        while True:
            await next_beat(LOAD_STEP_S)
            facts = self._admin.nodes.own()
            self._loads.append(shown_load(facts.load, facts.speed))  # by its own speed, 100 is one process per CPU
            self._starts_per_s, self._starts = self._starts / LOAD_STEP_S, 0

    def note_start(self, path: str, host: int) -> None:
        """Record that a process has been placed."""
        self._starts += 1
        event = NodeEvent("started", 0.0, 0, host, _name(os.path.basename(path)))
        self._events.add(event, time.monotonic())

    def note_loss(self, loss: LossRecord) -> None:
        """Record that a job has lost its host."""
        event = NodeEvent("recovered" if loss.is_recovered else "lost", 0.0, 0, loss.node, "", uid=loss.uid)
        self._events.add(event, time.monotonic())

    def events(self) -> list[NodeEvent]:
        """The latest moves, failed moves, starts and losses of this node's processes.

        Their home is filled in only now: a daemon that has just started counts losses before it holds its number.
        """
        home = self._admin.cluster.own_node
        return [msgspec.structs.replace(event, home=home) for event in self._events.events(time.monotonic())]

    async def activity(self) -> NodeActivity:
        """The present state.  Waits for the shims, for at most SHIMS_S."""
        lending, away = self._admin.nodes.lending, await self._jobs_away()
        unrecoverable: Counter[str] = Counter()
        for jobs in away:
            if not jobs.is_recoverable:
                unrecoverable[jobs.usage.outlook.why_lost_code] += jobs.number
        return NodeActivity(
            drained=self._admin.settings.drain,
            lent=lending is not None and lending.is_on,
            owner_active=lending is not None and lending.is_owner_active,
            loads=list(self._loads),
            starts_per_s=self._starts_per_s,
            waiting=_waiting_jobs(away),
            recoverable=sum(jobs.number for jobs in away if jobs.is_recoverable),
            repeat_s=max((jobs.usage.outlook.repeat_s or 0.0 for jobs in away), default=0.0),
            unrecoverable=dict(unrecoverable),
        )

    def _note_attempt(self, attempt: Attempt) -> None:
        if attempt.command == DOCTOR_PROCESS:
            return
        event = NodeEvent(
            "failed" if attempt.cause else "moved",
            0.0,
            0,
            attempt.target,
            _name(attempt.command),
            pid=attempt.pid,
            origin=attempt.origin,
            by_balancer=attempt.by == "balancer",
            frozen_ms=attempt.frozen_ms,
            cause=attempt.cause,
        )
        self._events.add(event, time.monotonic())

    async def _jobs_away(self) -> list[_Jobs]:
        """What the shims say, or have said within REMEMBER_S.  Jobs whose shim does not answer in time are left out."""
        if time.monotonic() < self._asked_at + REMEMBER_S:
            return self._jobs
        found: list[_Jobs] = []
        slots = asyncio.Semaphore(SHIMS_AT_ONCE)

        async def ask(alike: list[Away]) -> None:
            oldest = min(alike, key=lambda job: job.start_ticks)
            async with slots:
                if (usage := await self._migration.usage(oldest.pid)) is not None:
                    found.append(_Jobs(oldest.node, len(alike), usage))

        # Jobs on a host that is down come first, since they matter most if the time runs out.
        away = sorted(self._migration.service.away(), key=lambda job: self._admin.cluster.is_up(job.node))
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(SHIMS_S):
                await asyncio.gather(*map(ask, _by_link(away)))
        self._jobs, self._asked_at = found, time.monotonic()
        return found


def _by_link(away: list[Away]) -> list[list[Away]]:
    """The placed jobs of one user on one host share a link.  If there are many jobs, one of them answers for all."""
    if len(away) <= ASKED_SINGLY_MAX:
        return [[job] for job in away]
    links: defaultdict[Hashable, list[Away]] = defaultdict(list)
    for job in away:
        links[(job.uid, job.node) if isinstance(job, PlacedAway) else job.pid].append(job)
    return list(links.values())


def _waiting_jobs(away: list[_Jobs]) -> list[WaitingJobs]:
    by_host: defaultdict[int, list[_Jobs]] = defaultdict(list)
    for jobs in away:
        if jobs.usage.is_waiting:
            by_host[jobs.host].append(jobs)
    return [
        WaitingJobs(
            host,
            sum(jobs.number for jobs in waiting),
            min(_times_to_kill(waiting), default=None),
            sum(jobs.number for jobs in waiting if jobs.is_recoverable),
        )
        for host, waiting in sorted(by_host.items())
    ]


def _times_to_kill(waiting: list[_Jobs]) -> list[float]:
    return [jobs.usage.kept_for_s for jobs in waiting if not jobs.is_recoverable and jobs.usage.kept_for_s is not None]


def _name(command: str) -> str:
    return as_utf8(command)[:_NAME_CHARACTERS]
