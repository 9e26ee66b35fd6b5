"""The home shim: one helper process per migrated tree, which outlives the daemon.

It serves the daemon's requests on its own socket in the run directory, with one JSON object per line: progress reports,
then a result.  It makes one move at a time and supervises the process while it is away.  It exits when the process is
home again or has ended.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import os
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from migrated.core.commit_states import State
from migrated.core.compatibility import PROTOCOL
from migrated.core.reasons.staying import Why, is_transient
from migrated.home.dispatch import GuestFailed, HomeDispatcher
from migrated.home.migrate_back import migrate_back
from migrated.home.migrate_on import migrate_on, prepare_onward
from migrated.home.migrate_out import migrate_out
from migrated.home.precopy import precopy_back, resuming_on_failure
from migrated.home.recalls import RETRY_TIMEOUT_S, HomeRecalls, ask_daemon
from migrated.home.remote_session import clear_directory, close_session
from migrated.home.reservation import cancelling_on_failure
from migrated.home.state import Destination, HomeState, HostSession, MoveReport
from migrated.home.supervise import Supervisor
from migrated.inplace.deputy_memory import DeputyMemory
from migrated.linux.clock import now
from migrated.resources.interface.errors import NotInPlace, Pinned
from omprotocol.errors import EXIT_NOT_FOUND, MosixError
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
IDLE_S = scaled(20.0)
PINNED_TIMEOUT_S = scaled(5.0)
"""How long a move waits for a process to release a resource that cannot be handed over, such as a lock."""
PINNED_TRIES = 30
"""How often a move is retried when the process has acquired such a resource again."""
DUMP_TRIES, DUMP_PAUSE_S = 4, 0.02
REJOIN_TRIES, REJOIN_PAUSE_S = 5, 0.1
RECALL_PAUSE_S = 0.5
_BY_CRIU_ONLY = Why.STARTED_32_BIT, Why.SHARES_PASSED_FILE
"""Why a host may be unable to capture a process for a restore in place, although it can dump it."""
_REQUEST_BYTES = 65536
_CLOSE_TIMEOUT_S = scaled(5.0)
_Move = Callable[[], Awaitable[dict[str, Any]]]


class HomeShim:
    """Serves requests, and runs the moves and the supervisor on one HomeState."""

    def __init__(self, home: HomeState) -> None:
        self._home = home
        self._busy = asyncio.Lock()
        self._supervisor = Supervisor(home)
        self._recalls = HomeRecalls(home, self._busy)
        self._dispatcher: HomeDispatcher | None = None
        self._requests = 0
        self._over = asyncio.Event()
        self._tasks: asyncio.TaskGroup | None = None
        self._clients: dict[asyncio.Task[None] | None, asyncio.StreamWriter] = {}
        self._supervising: asyncio.Task[None] | None = None

    async def run(self, on_ready: Path) -> None:
        """Serve until the process needs no shim any more.  `on_ready`: the path of the request socket."""
        async with asyncio.TaskGroup() as tasks:
            self._tasks = tasks
            server = await asyncio.start_unix_server(self._serve, on_ready, limit=_REQUEST_BYTES)
            on_ready.chmod(0o600)
            helpers = [
                tasks.create_task(self._end_when_idle(), name="idle"),
                tasks.create_task(self._recall_when_needed(), name="called home"),
                tasks.create_task(self._recalls.run(), name="recalls"),
            ]
            try:
                await self._over.wait()
            finally:
                server.close()
                on_ready.unlink(missing_ok=True)
                for helper in helpers:
                    helper.cancel()
            await self._shut_down()
            for writer in self._clients.values():
                writer.close()
            if clients := [client for client in self._clients if client is not None]:
                await asyncio.wait(clients, timeout=_CLOSE_TIMEOUT_S)

    async def _shut_down(self) -> None:
        await self._home.at("home-over")
        # First release what a new shim for this process would need: this one may go on feeding a pipe for long.
        with contextlib.suppress(OSError):
            self._home.journal.remove(self._home.pid)
        clear_directory(self._home.work_dir / "images")
        self._home.lock.release()
        if self._home.state is State.HOME:
            for descendant in self._home.descendants.members.values():
                descendant.close()
        session = self._home.session
        if self._home.state is State.DEAD:
            for kind in self._home.kinds:
                await kind.flush()
        if session is not None:
            await session.link.finish(_CLOSE_TIMEOUT_S)
            close_session(self._home, session)
        self._home.close_resources()
        self._home.descendants.close()
        if self._home.channel is not None:
            self._home.channel.close()
        await asyncio.gather(*(kind.linger() for kind in self._home.kinds))

    async def _end_when_idle(self) -> None:
        """Exit if the process is at home and no request has arrived for IDLE_S."""
        while True:
            seen = self._requests
            await asyncio.sleep(IDLE_S)
            if self._home.state is State.LOCAL and seen == self._requests and not self._busy.locked():
                self._over.set()

    async def _recall_when_needed(self) -> None:
        """Whenever `recall_needed` is set, bring the process home.  This goes through the daemon, so that it knows."""
        while True:
            await self._home.recall_needed.wait()
            if obstacle := await self._recall_for_input():
                _log.warning("home.called_in_vain", extra={"pid": self._home.pid, "why": obstacle})
                self._home.recall_needed.clear()  # a failed attempt has set it again
                self._home.relays.disable_recall()

    async def _recall_for_input(self) -> str:
        """Try for RETRY_TIMEOUT_S, not counting other moves and outages.  Returns the last obstacle, or ""."""
        home, deadline, obstacle = self._home, now() + RETRY_TIMEOUT_S, ""
        while True:
            async with self._busy:  # wait for a move in progress
                home.recall_needed.clear()
            if home.state is State.HOME or (home.session is not None and home.session.is_local):
                return ""
            if now() >= deadline or home.state is State.DEAD:
                return obstacle or "the process that was moved has ended"
            await asyncio.sleep(RECALL_PAUSE_S if obstacle else 0)
            try:
                await ask_daemon(home, "input waited for it that cannot be relayed", home.pid)
                obstacle = "it cannot come any nearer"
            except MosixError as error:
                obstacle = error.message
                if error.code in ("busy", "waiting", "no-daemon"):
                    deadline = now() + RETRY_TIMEOUT_S

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        client: asyncio.Task[None] | None = asyncio.current_task()
        self._clients[client] = writer
        try:
            while line := await reader.readline():
                self._requests += 1
                request = json.loads(line)
                if request.get("has_sequel"):
                    self._home.pending_reservation = partial(_read_reservation, reader)
                if "op" in request:  # otherwise it is the reservation for a request that was already refused
                    await self._answer(request, writer)
        except (ValueError, OSError):
            pass  # the client has gone, or was not the daemon
        finally:
            del self._clients[client]
            writer.close()

    async def _answer(self, request: dict[str, Any], writer: asyncio.StreamWriter) -> None:
        async def progress(body: dict[str, Any]) -> None:
            with contextlib.suppress(OSError):
                writer.write(json.dumps({"progress": body}).encode() + b"\n")

        try:
            answer: dict[str, Any] = {"ok": True, "result": await self._do(request, progress)}
        except MosixError as error:
            answer = {"ok": False, "error": self._cause_of(error).to_wire()}
        except Exception as error:
            _log.exception("shim.request_failed", extra={"pid": self._home.pid})
            message = f"Moving process {self._home.pid} failed ({error}); it is {self._location()}."
            answer = {"ok": False, "error": MosixError("internal", message, 255).to_wire()}
        is_supervised = self._supervising is not None and not self._supervising.done()  # then that ends the shim
        ended = self._home.state in (State.LOCAL, State.HOME, State.DEAD) and not is_supervised
        over = ended and request.get("op") not in ("status", "cancel") and not self._busy.locked()
        if over:
            self._over.set()
        with contextlib.suppress(OSError):
            writer.write(json.dumps(answer | {"over": over}).encode() + b"\n")
            await writer.drain()

    def _cause_of(self, error: MosixError) -> MosixError:
        """The daemon cannot see that a body has ended, since its deputy lives until the last output is read."""
        home = self._home
        if home.state is not State.AWAY or self._dispatcher is None or not self._dispatcher.has_body_ended:
            return error
        text = f"Process {home.pid} has ended on node {home.record.node}; it is listed until its output has been read."
        return MosixError("ended", text, EXIT_NOT_FOUND)

    async def _do(self, request: dict[str, Any], progress: Any) -> dict[str, Any]:
        if request.get("op") == "status":
            return self._status()
        if request.get("op") == "cancel":
            if not self._home.is_recalled:
                self._home.cancellation.request()
            return {}
        if self._busy.locked():
            raise MosixError("busy", "Process was already sent elsewhere.", 255)
        async with self._busy:
            self._home.cancellation.reset()
            self._home.is_recalled, self._home.precopies = self._recalls.is_under_way, 0
            if request.get("op") == "rejoin":
                return await self._when_unpinned(lambda: self._rejoin(progress))
            destination = msgspec.convert(request["destination"], Destination)
            self._home.hints = request.get("hints") or {}
            if request.get("op") == "home":
                try:
                    return await self._when_unpinned(
                        lambda: self._retry_transient(lambda: self._bring_home(destination, progress))
                    )
                except Pinned:
                    return await self._home_as_guest(destination, progress)
            if request.get("op") == "move":
                return await self._when_unpinned(
                    lambda: self._retry_transient(lambda: self._move(destination, progress))
                )
        raise MosixError("bad-request", "The shim knows no such request.")

    async def _retry_transient(self, move: _Move) -> dict[str, Any]:
        """Run `move`, and retry if CRIU fails on a transient state, such as a half-made connection within the tree."""

        async def may_retry(error: MosixError) -> bool:
            return is_transient(error) and await asyncio.sleep(DUMP_PAUSE_S, True)

        return await _retry(move, DUMP_TRIES, may_retry)

    async def _when_unpinned(self, move: _Move) -> dict[str, Any]:
        """Run `move`.  If the process holds a resource that cannot be handed over, retry when it has released it."""

        async def may_retry(error: MosixError) -> bool:
            return isinstance(error, Pinned) and await error.until_released(PINNED_TIMEOUT_S)

        return await _retry(move, PINNED_TRIES, may_retry)

    async def _move(self, destination: Destination, progress: Any) -> dict[str, Any]:
        if self._home.state is not State.LOCAL:
            return await self._move_on(destination, progress)
        report = await migrate_out(self._home, destination, self._dispatch, progress)
        report.members = self._home.descendants.start_ticks
        self._start_supervisor()
        return _as_dict(report)

    async def _move_on(self, destination: Destination, progress: Any, root: str = "mfs") -> dict[str, Any]:
        old = self._current_dispatcher()
        reservation, rounds = await prepare_onward(self._home, destination, old, progress, root=root)
        async with cancelling_on_failure(self._home.spec, reservation), resuming_on_failure(old):
            self._current_dispatcher()  # the process may have ended meanwhile
        await self._stop_supervisor()
        try:
            report = rounds.add_to(await migrate_on(self._home, reservation, old, self._dispatch, progress))
        except BaseException:
            self._dispatcher = old
            self._start_supervisor()
            raise
        report.members = self._home.descendants.start_ticks
        self._start_supervisor()
        return _as_dict(report)

    async def _bring_home(self, here: Destination, progress: Any) -> dict[str, Any]:
        try:
            if self._recalls.is_under_way:
                return await self._rejoin(progress)
            return await self._in_place(progress, with_new_children=False)
        except NotInPlace as reasons:
            session = self._home.session
            needs_own_files = self._home.is_recalled and session is not None and session.has_file_server
            if self._home.record.node == here.node and not needs_own_files:
                # Already a local guest.
                return _as_dict(MoveReport(self._home.pid, here.node, here.node, in_place=False))
            _log.info("home.behind_the_deputy", extra={"pid": self._home.pid, "why": reasons.message})
            return await self._move_on(here, progress, root="local")

    async def _rejoin(self, progress: Any) -> dict[str, Any]:
        """Restore in place, including children forked on the host, or fail.  Retries, as many obstacles are brief."""

        async def may_retry(error: MosixError) -> bool:
            return isinstance(error, NotInPlace) and await asyncio.sleep(REJOIN_PAUSE_S, True)

        return await _retry(lambda: self._in_place(progress, with_new_children=True), REJOIN_TRIES, may_retry)

    async def _in_place(self, progress: Any, *, with_new_children: bool) -> dict[str, Any]:
        home, dispatcher = self._home, self._current_dispatcher()
        with DeputyMemory() as memory:
            async with resuming_on_failure(dispatcher):
                rounds = await precopy_back(home, dispatcher, memory, progress)
                self._current_dispatcher()  # the process may have ended meanwhile
            await self._stop_supervisor()
            try:
                report = await migrate_back(home, dispatcher, memory, progress, with_new_children=with_new_children)
            except BaseException as error:
                self._start_supervisor()
                if isinstance(error, GuestFailed) and any(why.is_among(error.causes) for why in _BY_CRIU_ONLY):
                    raise NotInPlace(home.pid, error.causes) from error
                raise
        return _as_dict(rounds.add_to(report))

    async def _home_as_guest(self, here: Destination, progress: Any) -> dict[str, Any]:
        """Move the body to the home node as an ordinary guest, which still gets its files from a file server."""
        if self._home.record.node == here.node:
            return _as_dict(MoveReport(self._home.pid, here.node, here.node, in_place=False))
        return await self._move_on(here, progress)

    def _current_dispatcher(self) -> HomeDispatcher:
        if self._home.state is not State.AWAY or self._dispatcher is None:
            raise MosixError("at-home", f"Process {self._home.pid} is at home already.", 255)
        if self._home.is_waiting:
            text = f"Process {self._home.pid} waits on node {self._home.record.node}, which cannot be reached"
            raise MosixError("waiting", f"{text}; it goes on by itself when the network is back.", 255)
        return self._dispatcher

    def _dispatch(self, session: HostSession) -> HomeDispatcher:
        assert self._tasks is not None
        dispatcher = HomeDispatcher(self._home, session)
        self._tasks.create_task(dispatcher.run(), name=f"dispatcher with node {session.destination.node}")
        self._dispatcher = dispatcher
        return dispatcher

    def _start_supervisor(self) -> None:
        assert self._tasks is not None
        assert self._dispatcher is not None
        self._supervising = self._tasks.create_task(self._supervise(self._dispatcher), name="away")

    async def _supervise(self, dispatcher: HomeDispatcher) -> None:
        await self._supervisor.run(dispatcher)
        self._over.set()

    async def _stop_supervisor(self) -> None:
        if self._supervising is not None:
            self._supervising.cancel()
            await asyncio.wait({self._supervising})
            self._supervising = None

    def _status(self) -> dict[str, Any]:
        home = self._home
        facts = home.survey.facts if home.survey is not None else None
        return {
            "pid": home.pid,
            "state": str(home.state),
            "node": home.session.destination.node if home.session is not None else 0,
            "address": home.session.destination.address if home.session is not None else "",
            "moves": home.record.moves,
            "members": home.descendants.start_ticks,
            "uid": home.record.uid,
            "command": facts.comm if facts is not None else home.record.command,
            "cpu_s": home.usage.cpu_s,
            "rss_bytes": home.usage.rss_bytes,
            "run_delay_s": home.usage.run_delay_s,
            "member_uses": {str(pid): use for pid, use in home.usage.members.items()},
            "shim_pid": os.getpid(),
            "protocol": PROTOCOL,
            "waiting": home.is_waiting,
            "migrations": [session.migration_id for session in home.sessions if session.is_open],
        }

    def _location(self) -> str:
        node = self._home.session.destination.node if self._home.session is not None else 0
        words = {State.AWAY: f"running on node {node}", State.DEAD: "gone"}
        return words.get(self._home.state, "running at home")


async def _retry(move: _Move, times: int, may_retry: Callable[[MosixError], Awaitable[bool]]) -> dict[str, Any]:
    """Run `move`, and retry it up to `times` times.  `may_retry` waits, and says whether to retry after an error."""
    for _ in range(times):
        try:
            return await move()
        except MosixError as error:
            if not await may_retry(error):
                raise
    return await move()


async def _read_reservation(reader: asyncio.StreamReader) -> dict[str, Any]:
    with contextlib.suppress(ValueError, OSError):  # the daemon went away
        return dict(json.loads(await reader.readline()))
    return {}


def _as_dict(report: MoveReport) -> dict[str, Any]:
    built: dict[str, Any] = msgspec.to_builtins(report)
    return built
