"""The placer: one shim for all jobs of one owner on its hosts, which outlives the daemon.

It takes caught processes from the catcher and requests from the daemon.  It exits when it has no job and no host.
"""

import asyncio
import logging
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

import msgspec

from migrated.catch.compilations import runs_compilation
from migrated.catch.held import HeldProcess
from migrated.catch.intake import Intake
from migrated.core.reasons.placing import NotPlaced
from migrated.linux.credentials import account_name
from migrated.mfs.mount_point import recorded_settings
from migrated.placer.host_table import HostTable
from migrated.placer.job import JobAtHome, at_home_error
from migrated.placer.job_state import PlacerSite
from migrated.placer.mapping_search import MappingSearch
from migrated.wire.placed_records import PlacerRecords
from migrated.wire.request_socket import serve_placer_requests
from migrated.wire.requests import NoResult, ReportProgress, ShutOutRequest
from migrated.wire.standing_requests import (
    JobHomeRequest,
    JobStatusRequest,
    LinkRequest,
    PlacerRequest,
    PlacerSpec,
    SettingsRequest,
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
        self._site = PlacerSite(spec, PlacerRecords(run_dir, spec.owner, spec.node, spec.number))
        self._intake = Intake(run_dir, spec.owner, self._caught, spec.number)
        self._search = MappingSearch()
        self._hosts = HostTable(spec, tasks, self._search.result, self._intake.set_hosts)
        self._jobs: dict[int, JobAtHome] = {}
        """The newest job of each PID.  One that has come home may still feed a pipe when it is placed again."""
        self._running = 0
        self._shared_out_s = self._share_s = 0.0
        self._mfs_settings = recorded_settings(Path(spec.run_dir))

    async def run(self, on_ready: Callable[[], None]) -> None:
        """Serve until idle.  Calls `on_ready` once the request socket accepts connections."""
        server = await serve_placer_requests(self._site.records.directory, self._answer)
        searching = self._tasks.create_task(self._search.run(), name="mapped files")
        following = self._tasks.create_task(self._follow_account(), name="account")
        try:
            on_ready()
            idle_s = 0.0
            while idle_s < _IDLE_S:
                await next_beat(_POLL_S)
                # The catcher ends with its daemon.  After a stop or an upgrade, this process should not stay for long.
                self._hosts.poll(awaits_builds=not self._intake.has_lost_catcher)
                idle_s = 0.0 if self._hosts or self._running else idle_s + _POLL_S
        finally:
            searching.cancel()
            following.cancel()
            server.close()
            self._intake.close()
            self._site.records.close()

    async def _follow_account(self) -> None:
        """The hosts have admitted the uid under its name here, so another name needs new jails."""
        uid = self._spec.owner.uid
        known = await asyncio.to_thread(account_name, uid)
        while True:
            await next_beat(_POLL_S)
            if (name := await asyncio.to_thread(account_name, uid)) != known:
                known = name
                _log.info("placer.new_account", extra={"uid": uid, "account": name})
                self._hosts.renew(self._spec)

    def _caught(self, held: HeldProcess) -> None:
        self._running += 1
        self._search.is_wanted.set()
        self._tasks.create_task(self._place(held), name=f"job {held.pid}")

    async def _place(self, held: HeldProcess) -> None:
        job = None
        try:
            is_compilation = held.profile.fits_compiler_jail and runs_compilation(held.pid)
            host = await self._hosts.find(held.node, held.time_left_s / 2, is_compilation=is_compilation)
            if host is None and self._hosts.is_opening(held.node):
                await held.release(NotPlaced.START_NO_LINK())
            elif host is None:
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
            case LinkRequest(destination=destination, for_compilers=for_compilers):
                await self._hosts.link(destination, for_compilers=for_compilers)
                return NoResult()
            case JobHomeRequest(pid=pid):
                return await self._job(pid).bring_home(progress, may_be_inexact=request.may_be_inexact)
            case JobStatusRequest(pid=pid):
                return msgspec.structs.replace(self._job(pid).status(), serving_s=self._serving_s())
            case SettingsRequest():
                self._renew(msgspec.structs.replace(self._spec, **msgspec.structs.asdict(request)))
                return NoResult()
            case ShutOutRequest():
                for host in self._hosts:
                    host.shut_out(request)
                return NoResult()
            case _:
                return StandingLinks([host.migration_id for host in self._hosts])

    def _serving_s(self) -> float:
        """The jobs share links and threads, so each counts an equal part of this process's CPU time."""
        before_s, self._shared_out_s = self._shared_out_s, time.process_time()
        self._share_s += (self._shared_out_s - before_s) / self._running
        return self._share_s

    def _renew(self, spec: PlacerSpec) -> None:
        mfs_settings = recorded_settings(Path(spec.run_dir))
        if (spec, mfs_settings) != (self._spec, self._mfs_settings):
            self._mfs_settings = mfs_settings
            _log.info("placer.new_settings", extra={"uid": spec.owner.uid})
            self._spec, self._site = spec, PlacerSite(spec, self._site.records)
            self._hosts.renew(spec)

    def _job(self, pid: int) -> JobAtHome:
        if (job := self._jobs.get(pid)) is None:
            raise at_home_error(pid)
        return job
