"""The placer: one shim for all placed jobs of one owner, which outlives the daemon.

It takes caught processes from the catcher and requests from the daemon.  It exits when it has no job and no host.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from pathlib import Path
from typing import Final

import msgspec

from migrated.catch.held import HeldProcess
from migrated.catch.intake import Intake
from migrated.core.reasons.placing import NotPlaced
from migrated.placer.child_pids import ChildPids
from migrated.placer.host import StandingHost
from migrated.placer.job import JobAtHome, at_home_error
from migrated.placer.job_state import PlacerSite
from migrated.placer.mapping_search import MappingSearch
from migrated.placer.preconditions import check_can_return
from migrated.wire.placed_records import PlacerRecords
from migrated.wire.request_socket import serve_placer_requests
from migrated.wire.requests import Destination, NoResult, ReportProgress, ShutOutRequest
from migrated.wire.standing_requests import (
    JobHomeRequest,
    JobStatusRequest,
    LinkRequest,
    PlacerRequest,
    PlacerSpec,
    StandingLinks,
)
from omprotocol.errors import MosixError
from omprotocol.rhythm import next_beat

_log = logging.getLogger(__name__)
JOBS_MAX: Final = 1024
_POLL_S: Final = 1.0
_IDLE_S: Final = 5.0


class PlacerShim:
    """Serves the owner in `spec`.  Its jobs and hosts run in `tasks`.  The constructor raises OSError."""

    def __init__(self, spec: PlacerSpec, tasks: asyncio.TaskGroup) -> None:
        self._spec = spec
        self._tasks = tasks
        run_dir = Path(spec.run_dir)
        self._site = PlacerSite(spec, PlacerRecords(run_dir, spec.owner, spec.node), ChildPids())
        self._intake = Intake(run_dir, spec.owner, self._caught)
        self._search = MappingSearch()
        self._hosts: dict[int, StandingHost] = {}
        self._open_nodes: set[int] = set()
        self._jobs: dict[int, JobAtHome] = {}
        """The newest job of each PID.  One that has come home may still feed a pipe when it is placed again."""
        self._running = 0
        self._linking: dict[int, asyncio.Lock] = {}

    async def run(self, on_ready: Callable[[], None]) -> None:
        """Serve until idle.  Calls `on_ready` once the request socket accepts connections."""
        server = await serve_placer_requests(self._site.records.directory, self._answer)
        searching = self._tasks.create_task(self._search.run(), name="mapped files")
        try:
            on_ready()
            idle_s = 0.0
            while idle_s < _IDLE_S:
                await next_beat(_POLL_S)
                for host in list(self._hosts.values()):
                    host.poll()
                self._announce_hosts()
                is_needed = self._hosts or self._running or any(lock.locked() for lock in self._linking.values())
                idle_s = 0.0 if is_needed else idle_s + _POLL_S
        finally:
            searching.cancel()
            server.close()
            self._intake.close()
            self._site.records.close()

    def _announce_hosts(self) -> None:
        if (nodes := {node for node, host in self._hosts.items() if host.takes_jobs}) != self._open_nodes:
            self._open_nodes = nodes
            self._intake.set_hosts(nodes)

    def _caught(self, held: HeldProcess) -> None:
        self._running += 1
        self._search.is_wanted.set()
        self._tasks.create_task(self._place(held), name=f"job {held.pid}")

    async def _place(self, held: HeldProcess) -> None:
        host, job = self._hosts.get(held.node), None
        try:
            if host is None or not host.takes_jobs:
                await held.release(NotPlaced.START_HOST_FAILED(node=held.node, error="it cannot be reached"))
            elif self._running > JOBS_MAX:
                await held.release(NotPlaced.START_HOST_FULL(node=held.node))
            else:
                self._jobs[held.pid] = job = JobAtHome(self._site, host, held)
                await job.run()
        except Exception:  # it would end the placer, and with it all other jobs
            _log.exception("placer.job_failed", extra={"pid": held.pid})
        finally:
            self._running -= 1
            if job is not None and self._jobs.get(held.pid) is job:
                del self._jobs[held.pid]

    async def _answer(self, request: PlacerRequest, progress: ReportProgress) -> msgspec.Struct:
        match request:
            case LinkRequest(owner=owner) if owner != self._spec.owner:
                raise MosixError("busy", f"The placer {owner.label} serves user {owner.uid} with other groups.", 255)
            case LinkRequest(destination=destination):
                await self._link(destination)
                return NoResult()
            case JobHomeRequest(pid=pid):
                return await self._job(pid).bring_home(progress)
            case JobStatusRequest(pid=pid):
                return self._job(pid).status()
            case ShutOutRequest():
                for host in self._hosts.values():
                    host.shut_out(request)
                return NoResult()
            case _:
                return StandingLinks([host.migration_id for host in self._hosts.values()])

    def _job(self, pid: int) -> JobAtHome:
        if (job := self._jobs.get(pid)) is None:
            raise at_home_error(pid)
        return job

    async def _link(self, destination: Destination) -> None:
        async with self._linking.setdefault(destination.node, asyncio.Lock()):
            if destination.node not in self._hosts:
                await check_can_return(self._spec.owner)
                self._hosts[destination.node] = host = await StandingHost.open(
                    self._spec, destination, self._search.result
                )
                self._tasks.create_task(self._serve(host), name=f"node {destination.node}")
                self._announce_hosts()

    async def _serve(self, host: StandingHost) -> None:
        try:
            await host.run()
        finally:
            del self._hosts[host.node]
            self._announce_hosts()
            await host.close()
