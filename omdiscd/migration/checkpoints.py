"""The verbs of checkpoints.  The daemon never opens such a file; see docs/dev/checkpoints.md."""

import asyncio
import contextlib
import logging
import time
from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec
from msgspec.structs import asdict, replace

from migrated.checkpoint.file.surroundings import SaverSettings
from migrated.checkpoint.restarting.order import StartOrder, start_restarter
from migrated.checkpoint.saving.hidden_end import is_shutting_down
from migrated.checkpoint.saving.outside_sharing import outside_sharing
from migrated.checkpoint.saving.surroundings import KnownSurroundings
from migrated.core.errors import ProcessGone
from migrated.daemon.arguments import find_process_or_deputy
from migrated.probe.status import ProcessStatus, boot_id, parent_of, read_facts
from migrated.wire.requests import SaveRequest
from omdiscd.cluster.node import MemberView, ThisNode
from omdiscd.control.registry import Caller, Registry
from omdiscd.io.peer_server import PeerRegistry
from omdiscd.migration.checkpoint_jobs import JobList, ListedJob, SaverNote
from omdiscd.migration.checkpoint_queue import SaveQueue
from omdiscd.migration.checkpoint_traits import PEER_VERB, TraitsGatherer
from omdiscd.migration.precedence import Rank
from omdiscd.migration.service import Migration
from omprotocol.errors import MosixError

log = logging.getLogger(__name__)
_SHOWN = "path", "uid", "pid", "command", "every_s", "saved_s", "problem"


class Checkpoints:
    """A service (see `omdiscd.cluster.service.Service`)."""

    def __init__(self, node: ThisNode, migration: Migration) -> None:
        self._migration, self._run_dir = migration, node.paths.run_dir
        self._jobs, self._traits = JobList(node.paths.state_dir), TraitsGatherer(node, migration)
        self._queue = SaveQueue(migration.holds, self._run_dir)
        self._starting, self._writing = asyncio.Lock(), asyncio.Lock()

    def register(self, verbs: Registry, peer_verbs: PeerRegistry) -> None:
        """Add the verbs."""
        verbs.add("checkpoint", self._save, "owner")
        verbs.add("restart", self._restart, "anyone")
        verbs.add("checkpoint.note", self._note, "owner")
        verbs.add("checkpoint.forget", self._forget, "owner")
        verbs.add("checkpoint.list", self._list, "owner")
        verbs.add("checkpoint.surroundings", self._surroundings, "owner")
        verbs.add("checkpoint.traits", self._tell_traits, "owner")
        verbs.add("checkpoint.pause", self._pause, "admin")
        peer_verbs.add(PEER_VERB, self._traits.answer)

    async def run(self) -> None:
        """It has no work of its own."""

    def on_member_change(self, member: MemberView, before: str | None) -> None:
        """Members do not concern it."""

    async def _save(self, caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        facts, request = _own_job(caller, args), _order(SaveRequest, caller, args)
        async with self._queue.turn(facts.pid, caller.uid, request.then):
            return await self._save_at_home(facts, request, caller)

    async def _save_at_home(self, facts: ProcessStatus, request: SaveRequest, caller: Caller) -> dict[str, Any]:
        """A job that runs on afterwards is sent back to its host."""
        away = next((one for one in self._migration.away() if facts.pid in one.tree), None)
        if away is not None or self._migration.service.root_of(facts.pid) in self._migration.moving():
            await self._migration.move(facts.pid, "home", caller.progress, rank=Rank.HOME)
        runs_on, notices, writer = True, [], read_facts(caller.pid)
        try:
            async with self._migration.holding_at_home(facts.pid):
                await self._migration.service.save(facts.pid, request)
            if request.then != "check":
                log.info("process.saved", extra={"pid": facts.pid, "then": request.then})
            runs_on = request.then in ("run", "check")
        finally:
            if runs_on and away is not None and not _is_cancelled():
                notices = await self._send_back(away.pid, away.node, caller)
        if request.then == "exit":
            await self._write(lambda: self._mark_due(writer))
        return {"notices": notices}

    def _mark_due(self, writer: ProcessStatus) -> None:
        """The shim has found the writer unconfined.  So is the saver that started it, and that named the file."""
        for job in self._jobs.read(writer.uid):
            if job.saver_pid == writer.ppid and job.has_saver() and (job.is_hung_up or is_shutting_down(self._run_dir)):
                self._jobs.store(replace(job, is_due=True, saved_s=time.time(), problem=""))

    async def _surroundings(self, caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        pid = _own_job(caller, args).pid
        is_writer = self._queue.is_saving(pid)
        find = partial(_find_surroundings, self._jobs, pid, caller.uid, caller.pid, is_writer=is_writer)
        return dict(msgspec.to_builtins(await self._migration.read(find)))

    async def _tell_traits(self, caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        return dict(msgspec.to_builtins(await self._traits.of_job(_own_job(caller, args).pid)))

    async def _pause(self, _caller: Caller, _args: dict[str, Any]) -> dict[str, Any]:
        await self._queue.pause_during_shutdown(await asyncio.to_thread(self._running_jobs))
        return {}

    def _running_jobs(self) -> list[int]:
        """A saver may name any process, so only those of its own user count."""
        pids = []
        for job in self._jobs.read():
            with contextlib.suppress(ProcessGone):
                if job.has_saver() and set(read_facts(job.pid).uids) == {job.uid}:
                    pids.append(job.pid)
        return pids

    async def _note(self, caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        note, ticks = asdict(_order(SaverNote, caller, args)), read_facts(caller.pid).start_ticks
        job = ListedJob(**note, uid=caller.uid, boot_id=boot_id(), saver_pid=caller.pid, saver_ticks=ticks)
        await self._write(lambda: self._jobs.store(job))
        return {}

    async def _forget(self, caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        def forget() -> None:
            job = self._jobs.find(caller.uid, str(args.get("path")))
            if job is not None and (job.saver_pid == caller.pid or not job.has_saver()):
                self._jobs.remove(job)

        await self._write(forget)
        return {}

    async def _list(self, caller: Caller, _args: dict[str, Any]) -> dict[str, Any]:
        def rows() -> list[dict[str, Any]]:
            jobs = self._jobs.read(None if caller.is_admin else caller.uid)
            return [{name: getattr(job, name) for name in _SHOWN} | {"state": job.standing()} for job in jobs]

        return {"jobs": await asyncio.to_thread(rows)}

    async def _write(self, change: Callable[[], None]) -> None:
        try:
            async with self._writing:
                await asyncio.to_thread(change)
        except OSError as error:
            log.error("checkpoint.list_not_written", extra={"why": str(error)})
            raise MosixError("failed", f"The node's list of jobs cannot be written: {error.strerror}.", 255) from None

    async def _send_back(self, pid: int, node: int, caller: Caller) -> list[str]:
        try:
            await self._migration.move(pid, node, caller.progress, rank=Rank.AGAIN)
        except MosixError as error:
            return [f"Process {pid} has not gone back to node {node}. {error.message}"]
        return []

    async def _restart(self, caller: Caller, args: dict[str, Any]) -> dict[str, Any]:
        order = _order(StartOrder, caller, args)
        async with self._starting:  # or one user could make root start any number of interpreters
            await start_restarter(order)
        log.info("keeper.started", extra={"uid": caller.uid})
        return {}


def _find_surroundings(listed: JobList, pid: int, uid: int, caller: int, *, is_writer: bool) -> KnownSurroundings:
    this_boot = boot_id()
    jobs = [job for job in listed.read(uid) if job.boot_id == this_boot]
    running = [job for job in jobs if job.has_saver()]
    commands = {caller, *([parent_of(caller)] if is_writer else [])}
    # A shutdown may have ended the other writers of a log already.
    logs = {file for job in jobs if job.is_due or job in running for file in job.logs}
    own = next((job for job in running if job.pid == pid), None)
    saver = SaverSettings(own.path, own.every_s, own.tmpdir, own.is_hung_up) if own else SaverSettings()
    sharing = outside_sharing(pid, commands | {job.saver_pid for job in running}, logs, saver.tmpdir)
    return KnownSurroundings(saver, sharing, own is not None and own.saver_pid == parent_of(caller))


def _own_job(caller: Caller, args: dict[str, Any]) -> ProcessStatus:
    facts = find_process_or_deputy(args.get("pid"))
    if set(facts.uids) != {caller.uid}:
        text = f"Permission denied: process {facts.pid} belongs to another user, and only that user can save it."
        raise MosixError("permission", text, 255)
    return facts


def _order[Order](kind: type[Order], caller: Caller, args: dict[str, Any]) -> Order:
    who = {"pid": caller.pid, "uid": caller.uid, "gid": caller.gid, "fd": args.get("fd")}
    try:
        return msgspec.convert(args | {"caller": who}, kind)
    except msgspec.ValidationError as error:
        raise MosixError("bad-request", f"The request cannot be read: {error}.", 255) from None


def _is_cancelled() -> bool:
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0
