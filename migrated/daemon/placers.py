"""The daemon's placers: starts them, finds them again after a restart, and sends them requests.

A placer starts programs on other nodes without the daemon, which reads its list of jobs from the run directory.
"""

import asyncio
import contextlib
import logging
import shutil
from collections.abc import Callable
from pathlib import Path

import msgspec

from migrated.catch.description import JobOwner
from migrated.core.errors import ProcessGone
from migrated.core.lease import LeaseTerms
from migrated.daemon.daemon_interface import LocalNode, placer_spec
from migrated.daemon.outdated_shims import is_outdated, unmark
from migrated.jail.placed_processes import PlacedAway, jobs_of_placer
from migrated.linux.records import UnreadableRecord
from migrated.linux.spawn import Shims
from migrated.wire.placed_records import PLACERS, ShimRecord, placer_directory, read_shim
from migrated.wire.request_socket import send_request
from migrated.wire.requests import Destination, MoveReport, NoResult, ReportProgress, ShimStatus
from migrated.wire.standing_requests import (
    JobHomeRequest,
    JobStatusRequest,
    LinkRequest,
    LinksRequest,
    PlacerRequest,
    SettingsRequest,
    StandingLinks,
)
from omprotocol.errors import EXIT_NOT_FOUND, EXIT_TIMEOUT, MosixError
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
MAX_OWNERS = 64
_LINK_TIMEOUT_S = scaled(60.0)
_STATUS_TIMEOUT_S = scaled(5.0)


class Placers:
    """The placers of this node.  `on_exit` is called when one has exited."""

    def __init__(self, node: LocalNode, shims: Shims, terms: LeaseTerms, on_exit: Callable[[], None]) -> None:
        self._node = node
        self._shims = shims
        self._terms = terms
        self._on_exit = on_exit
        self._placers: dict[Path, ShimRecord] = {}
        self._starting = asyncio.Lock()

    def adopt(self) -> None:
        """Take over the placers of an earlier daemon, and remove the directories of dead ones."""
        for directory in (self._node.paths.run_dir / PLACERS).glob("*/"):
            try:
                record = read_shim(directory)
            except UnreadableRecord as error:
                advice = "its jobs run on, but are not listed and cannot be moved"
                _log.error("placer.record_unreadable", extra={"why": str(error), "advice": advice})
                continue
            if record is not None and record.is_alive:
                self._placers[directory] = record
                self._shims.watch(record.shim_pid, self._forget_dead)
                _log.info("placer.adopted", extra={"uid": record.owner.uid, "pid": record.shim_pid})
            elif record is not None:
                shutil.rmtree(directory, ignore_errors=True)

    async def tell_settings(self) -> None:
        """After `adopt`: have the placers use this daemon's settings for further jobs."""

        async def tell(directory: Path, owner: JobOwner) -> None:
            request = msgspec.convert(
                placer_spec(self._node, self._terms, owner), SettingsRequest, from_attributes=True
            )
            try:
                await self._ask(directory, request, NoResult, _STATUS_TIMEOUT_S)
            except MosixError as error:  # it has just exited
                _log.info("placer.keeps_settings", extra={"uid": owner.uid, "why": error.message})

        await asyncio.gather(*(tell(directory, record.owner) for directory, record in self._placers.items()))

    def away(self) -> list[PlacedAway]:
        """Return the placed processes."""
        placers = list(self._placers.items())  # a survey calls this in a thread
        return [job for placer in placers for job in jobs_of_placer(*placer)]

    def entry(self, pid: int) -> PlacedAway | None:
        """Return the entry of `pid`, if it is placed."""
        return next((job for job in self.away() if job.pid == pid), None)

    async def link(
        self, owner: JobOwner, destination: Destination, *, for_compilers: bool = False, placer: int = 0
    ) -> None:
        """Return when that placer of `owner` can start programs at `destination`.  Raises MosixError."""
        directory = placer_directory(self._node.paths.run_dir, owner, placer)
        async with self._starting:
            if self._record_in(directory) is None:
                await self._start(directory, owner, placer)
        if is_outdated(directory):
            text = f"The placer of user {owner.uid} is from before a change of this node's number, key or release"
            raise MosixError("busy", f"{text}; it opens no link until it has been idle.", 255)
        await self._ask(directory, LinkRequest(owner, destination, for_compilers), NoResult, _LINK_TIMEOUT_S)

    async def bring_home(
        self, pid: int, progress: ReportProgress, *, may_be_inexact: bool = False
    ) -> MoveReport | None:
        """Have the process restored in place.  Returns None if it is not placed any more.  Raises MosixError."""
        if (directory := self._directory_of(pid)) is None:
            return None
        answer = await send_request(directory, JobHomeRequest(pid, may_be_inexact), MoveReport, progress)
        if answer is None:
            raise MosixError("shim-lost", f"Process {pid} was lost on its way home: its placer was killed.", 255)
        return None if answer.is_late else answer.value()

    async def status(self, pid: int) -> ShimStatus:
        """Return the status of a placed process.  Raises MosixError."""
        if (directory := self._directory_of(pid)) is None:
            raise ProcessGone(pid)
        return await self._ask(directory, JobStatusRequest(pid), ShimStatus, _STATUS_TIMEOUT_S)

    async def wants(self, migration_id: str) -> bool:
        """Whether a standing jail that has lost its link should keep waiting for its placer.  True when in doubt."""

        async def is_wanted_by(directory: Path) -> bool:
            try:
                if self._record_in(directory) is None:
                    return False
                links = await self._ask(directory, LinksRequest(), StandingLinks, _STATUS_TIMEOUT_S)
            except MosixError:
                return True
            return migration_id in links.migrations

        return any(await asyncio.gather(*map(is_wanted_by, (self._node.paths.run_dir / PLACERS).glob("*/"))))

    def _directory_of(self, pid: int) -> Path | None:
        placers = self._placers.items()
        return next((placer[0] for placer in placers if any(job.pid == pid for job in jobs_of_placer(*placer))), None)

    def _record_in(self, directory: Path) -> ShimRecord | None:
        """The record of the living placer in `directory`.  Raises MosixError if it is unreadable."""
        try:
            record = read_shim(directory)
        except UnreadableRecord as error:
            raise MosixError("bad-record", f"A placer's record is unusable: {error}.", 255) from None
        return record if record is not None and record.is_alive else None

    async def _start(self, directory: Path, owner: JobOwner, number: int) -> None:
        if len({record.owner for record in self._placers.values()} - {owner}) >= MAX_OWNERS:
            raise MosixError("full", f"Programs of {MAX_OWNERS} users are being placed; others start at home.", 255)
        self._placers.pop(directory, None)  # the last one may still be exiting
        unmark(directory)
        spec = msgspec.structs.replace(placer_spec(self._node, self._terms, owner), number=number)
        await self._shims.start("placer", msgspec.json.encode(spec), self._forget_dead)
        if (record := self._record_in(directory)) is not None:
            self._placers[directory] = record

    def _forget_dead(self) -> None:
        for directory, record in list(self._placers.items()):
            if not record.is_alive:
                del self._placers[directory]
                shutil.rmtree(directory, ignore_errors=True)
        self._on_exit()

    async def _ask[Result](
        self, directory: Path, request: PlacerRequest, result: type[Result], timeout_s: float
    ) -> Result:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                if (answer := await send_request(directory, request, result)) is None:
                    raise MosixError("shim-lost", f"The placer in {directory} has exited.", EXIT_NOT_FOUND)
                return answer.value()
        raise MosixError("timeout", f"The placer in {directory} did not answer within {timeout_s:g} s.", EXIT_TIMEOUT)
