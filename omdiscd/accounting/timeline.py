"""The service behind the verb `timeline`: on which node each of this node's jobs has run, and when.

The catcher tells of the runs of the programs that can be placed.  Moved jobs are found by a look once a second.
"""

import contextlib
import time
from collections.abc import Iterable
from typing import Any, Final

import msgspec

from omdiscd.admin import process_facts
from omdiscd.admin.interfaces import MigrationControl
from omdiscd.admin.verbs import whole
from omdiscd.cluster.node import MemberView
from omdiscd.control.registry import Caller, Registry
from omdiscd.core.job_files import file_of
from omdiscd.core.stay_log import StayLog
from omdiscd.io.peer_server import PeerRegistry
from omdiscd.io.program_keys import arguments_of
from omprotocol.doctor_process import DOCTOR_PROCESS
from omprotocol.errors import MosixError
from omprotocol.job_stays import JobStay, TimelinePage
from omprotocol.rhythm import next_beat

LOOK_S: Final = 1.0
TOLD_MAX: Final = 400
"""Stays per answer.  It must fit into one frame between nodes even if every name has the maximum length."""


class JobTimeline:
    """See `omdiscd.cluster.service.Service`.  `life` differs after each start of the daemon."""

    def __init__(self, migration: MigrationControl, life: str) -> None:
        self._migration, self._life = migration, life
        self._log = StayLog()
        self._missed: dict[JobStay, float] = {}

    def register(self, verbs: Registry, peer_verbs: PeerRegistry) -> None:
        """Add the verb."""
        verbs.add("timeline", self._timeline, "anyone")

    def on_member_change(self, member: MemberView, before: str | None) -> None:
        """It records only this node's jobs."""

    async def run(self) -> None:
        """Look until cancelled."""
        while True:
            await next_beat(LOOK_S)
            self._look(time.monotonic())

    def note(self, stays: Iterable[JobStay]) -> None:
        """Record what the catcher has seen."""
        for stay in stays:
            self._log.put(stay)

    def _look(self, now: float) -> None:
        """Begin the stays of jobs that have moved, and end those that are over.

        The catcher has until the next look to report the end of one of its stays.  It does not if the job was moved
        away from home, or if the catcher has died.
        """
        away = {job.pid: job for job in self._migration.away()}
        hosts = {pid: job.node for job in away.values() for pid in job.tree}
        missed, self._missed = self._missed, {}
        for stay in self._log.lasting:
            if hosts.get(stay.pid, 0) == stay.node and process_facts.exists(stay.pid):
                away.pop(stay.pid, None)
            elif stay.how == "moved" or stay in missed:
                self._log.put(msgspec.structs.replace(stay, ended=missed.get(stay, now)))
            else:
                self._missed[stay] = now
        for job in away.values():
            if not job.is_placed:
                self._begin_moved(job.pid, job.node, now)

    def _begin_moved(self, pid: int, node: int, now: float) -> None:
        with contextlib.suppress(MosixError):  # it has ended
            if (program := process_facts.read_stat(pid).command) != DOCTOR_PROCESS:
                file = file_of(arguments_of(pid))
                self._log.put(JobStay(pid, now, "moved", node, process_facts.owner(pid), program, file))

    async def _timeline(self, caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        """A file's name is a part of the command line, so only the owner and administrators get it."""
        after = whole(args, "after", 0) if args.get("life") == self._life else 0
        stays, serial, has_more = self._log.since(after, TOLD_MAX)
        seen = [stay if caller.may_act_for(stay.uid) else msgspec.structs.replace(stay, file="") for stay in stays]
        plain: dict[str, Any] = msgspec.to_builtins(TimelinePage(self._life, serial, has_more, time.monotonic(), seen))
        return plain
