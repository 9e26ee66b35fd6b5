"""The home shim: one process per process away, which outlives the daemon.

Serves requests of the daemon on a socket of its own under the run directory (one JSON object per line; progress
lines, then one result), does one move at a time, and looks after the process while its body is away.  Ends when
the process is home again or has ended.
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
from migrated.core.recall import RUNS_32_BIT
from migrated.criu.error import TRANSIENT_FAILURES
from migrated.home.dispatch import Dispatcher, GuestFailed
from migrated.home.migrate_back import migrate_back
from migrated.home.migrate_on import migrate_on
from migrated.home.migrate_out import migrate_out
from migrated.home.recalls import HomeRecalls, ask_daemon
from migrated.home.remote_session import clear_directory, close_session
from migrated.home.state import Destination, HomeState, HostSession, MoveReport
from migrated.home.supervise import Supervisor
from migrated.resources.interface import NotInPlace, Pinned
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
IDLE_S = scaled(20.0)
PINNED_TIMEOUT_S = scaled(5.0)
"""How long a process may hold a lock before a move is given up for it."""
PINNED_TRIES = 30
"""Moves that may begin between two locks and find the process with the second."""
DUMP_TRIES, DUMP_PAUSE_S = 4, 0.02
REJOIN_TRIES, REJOIN_PAUSE_S = 5, 0.1
_REQUEST_BYTES = 65536
_FAREWELL_S = scaled(5.0)
_Move = Callable[[], Awaitable[dict[str, Any]]]


class HomeShim:
    """Composes the steps of a journey around one HomeState."""

    def __init__(self, shim: HomeState) -> None:
        self._shim = shim
        self._busy = asyncio.Lock()
        self._life = Supervisor(shim)
        self._recalls = HomeRecalls(shim, self._busy)
        self._dispatcher: Dispatcher | None = None
        self._requests = 0
        self._over = asyncio.Event()
        self._tasks: asyncio.TaskGroup | None = None
        self._clients: dict[asyncio.Task[None] | None, asyncio.StreamWriter] = {}
        self._lives: asyncio.Task[None] | None = None

    async def run(self, on_ready: Path) -> None:
        """Serve until the process needs no shim any more.  `on_ready`: the path of the request socket."""
        async with asyncio.TaskGroup() as tasks:
            self._tasks = tasks
            server = await asyncio.start_unix_server(self._serve, on_ready, limit=_REQUEST_BYTES)
            on_ready.chmod(0o600)
            helpers = [
                tasks.create_task(self._end_when_idle(), name="idle"),
                tasks.create_task(self._come_when_called(), name="called home"),
                tasks.create_task(self._recalls.run(), name="recalls"),
            ]
            try:
                await self._over.wait()
            finally:
                server.close()
                on_ready.unlink(missing_ok=True)
                for helper in helpers:
                    helper.cancel()
            await self._farewell()
            for writer in self._clients.values():
                writer.close()
            if clients := [client for client in self._clients if client is not None]:
                await asyncio.wait(clients, timeout=_FAREWELL_S)

    async def _farewell(self) -> None:
        await self._shim.at("home-over")
        # First what another shim of the same process needs: this one may still have a pipe to feed for long.
        with contextlib.suppress(OSError):
            self._shim.journal.remove(self._shim.pid)
        clear_directory(self._shim.work_dir / "images")
        self._shim.claim.release()
        session = self._shim.session
        if self._shim.state is State.DEAD:
            for kind in self._shim.kinds:
                await kind.flush()
        if session is not None:
            await session.link.finish(_FAREWELL_S)
            close_session(self._shim, session)
        self._shim.close_resources()
        self._shim.family.close()
        if self._shim.channel is not None:
            self._shim.channel.close()
        await asyncio.gather(*(kind.linger() for kind in self._shim.kinds))

    async def _end_when_idle(self) -> None:
        """A shim that nobody gives a move must not stay."""
        while True:
            seen = self._requests
            await asyncio.sleep(IDLE_S)
            if self._shim.state is State.LOCAL and seen == self._requests and not self._busy.locked():
                self._over.set()

    async def _come_when_called(self) -> None:
        """Have the daemon bring the process home, so that it knows of it."""
        while True:
            await self._shim.called_home.wait()
            try:
                await ask_daemon(self._shim, "input waited for it that cannot be relayed", self._shim.pid)
            except MosixError as error:
                _log.warning("home.called_in_vain", extra={"pid": self._shim.pid, "why": error.message})
                self._shim.relays.call_no_more()
            self._shim.called_home.clear()  # a try that failed has set it again

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        client: asyncio.Task[None] | None = asyncio.current_task()
        self._clients[client] = writer
        try:
            while line := await reader.readline():
                self._requests += 1
                request = json.loads(line)
                if request.get("has_sequel"):
                    self._shim.booked = partial(_sequel, reader)
                if "op" in request:  # else the sequel to one that was refused before it was needed
                    await self._answer(request, writer)
        except (ValueError, OSError):
            pass  # the daemon went away, or it was not the daemon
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
            answer = {"ok": False, "error": error.to_wire()}
        except Exception as error:
            _log.exception("shim.request_failed", extra={"pid": self._shim.pid})
            message = f"Moving process {self._shim.pid} failed ({error}); it is {self._whereabouts()}."
            answer = {"ok": False, "error": MosixError("internal", message, 255).to_wire()}
        ended = self._shim.state in (State.LOCAL, State.HOME, State.DEAD)
        over = ended and request.get("op") != "status" and not self._busy.locked()
        if over:
            self._over.set()
        with contextlib.suppress(OSError):
            writer.write(json.dumps(answer | {"over": over}).encode() + b"\n")
            await writer.drain()

    async def _do(self, request: dict[str, Any], progress: Any) -> dict[str, Any]:
        if request.get("op") == "status":
            return self._status()
        if self._busy.locked():
            raise MosixError("busy", "Process was already sent elsewhere.", 255)
        async with self._busy:
            if request.get("op") == "rejoin":
                return await self._when_unpinned(lambda: self._rejoin(progress))
            destination = msgspec.convert(request["destination"], Destination)
            self._shim.hints = request.get("hints") or {}
            if request.get("op") == "home":
                try:
                    return await self._when_unpinned(lambda: self._copied(lambda: self._home(destination, progress)))
                except Pinned:
                    return await self._home_as_guest(destination, progress)
            if request.get("op") == "move":
                return await self._when_unpinned(lambda: self._copied(lambda: self._move(destination, progress)))
        raise MosixError("bad-request", "The shim knows no such request.")

    async def _copied(self, move: _Move) -> dict[str, Any]:
        """Move; when CRIU cannot do that at this moment, in the middle of a call to itself say, at others."""

        async def has_passed(error: MosixError) -> bool:
            return any(part in error.message for part in TRANSIENT_FAILURES) and await asyncio.sleep(DUMP_PAUSE_S, True)

        return await _again(move, DUMP_TRIES, has_passed)

    async def _when_unpinned(self, move: _Move) -> dict[str, Any]:
        """Move; when the process has a lock that cannot be handed over, then at a moment at which it has none."""

        async def has_passed(error: MosixError) -> bool:
            return isinstance(error, Pinned) and await error.until_released(PINNED_TIMEOUT_S)

        return await _again(move, PINNED_TRIES, has_passed)

    async def _move(self, destination: Destination, progress: Any) -> dict[str, Any]:
        if self._shim.state is not State.LOCAL:
            return await self._move_on(destination, progress)
        report = await migrate_out(self._shim, destination, self._dispatch, progress)
        report.members = self._shim.family.born
        self._look_after()
        return _as_dict(report)

    async def _move_on(self, destination: Destination, progress: Any, root: str = "mfs") -> dict[str, Any]:
        old = self._current_dispatcher()
        await self._leave_alone()
        try:
            report = await migrate_on(self._shim, destination, old, self._dispatch, progress, root=root)
        except BaseException:
            self._dispatcher = old
            self._look_after()
            raise
        report.members = self._shim.family.born
        self._look_after()
        return _as_dict(report)

    async def _home(self, here: Destination, progress: Any) -> dict[str, Any]:
        try:
            if self._recalls.is_under_way:
                return await self._rejoin(progress)
            return await self._in_place(progress, with_newborns=False)
        except NotInPlace as reasons:
            if self._shim.record.node == here.node:
                return _as_dict(MoveReport(self._shim.pid, here.node, here.node, in_place=False))  # all that can be had
            _log.info("home.behind_the_deputy", extra={"pid": self._shim.pid, "why": reasons.message})
            return await self._move_on(here, progress, root="local")

    async def _rejoin(self, progress: Any) -> dict[str, Any]:
        """Home in place, children born away included, or not at all.  Much of what hinders that passes."""

        async def has_passed(error: MosixError) -> bool:
            return isinstance(error, NotInPlace) and await asyncio.sleep(REJOIN_PAUSE_S, True)

        return await _again(lambda: self._in_place(progress, with_newborns=True), REJOIN_TRIES, has_passed)

    async def _in_place(self, progress: Any, *, with_newborns: bool) -> dict[str, Any]:
        dispatcher = self._current_dispatcher()
        await self._leave_alone()
        try:
            report = await migrate_back(self._shim, dispatcher, progress, with_newborns=with_newborns)
        except BaseException as error:
            self._look_after()
            if isinstance(error, GuestFailed) and error.message.endswith(RUNS_32_BIT):
                raise NotInPlace(self._shim.pid, [RUNS_32_BIT]) from error
            raise
        return _as_dict(report)

    async def _home_as_guest(self, here: Destination, progress: Any) -> dict[str, Any]:
        """It runs here, as the guest of this node that it is of others: its files still come from its file server."""
        if self._shim.record.node == here.node:
            return _as_dict(MoveReport(self._shim.pid, here.node, here.node, in_place=False))
        return await self._move_on(here, progress)

    def _current_dispatcher(self) -> Dispatcher:
        if self._shim.state is not State.AWAY or self._dispatcher is None:
            raise MosixError("at-home", f"Process {self._shim.pid} is at home already.", 255)
        if self._shim.is_waiting:
            text = f"Process {self._shim.pid} waits on node {self._shim.record.node}, which cannot be reached"
            raise MosixError("waiting", f"{text}; it goes on by itself when the network is back.", 255)
        return self._dispatcher

    def _dispatch(self, session: HostSession) -> Dispatcher:
        assert self._tasks is not None
        dispatcher = Dispatcher(self._shim, session)
        self._tasks.create_task(dispatcher.run(), name=f"dispatcher with node {session.destination.node}")
        self._dispatcher = dispatcher
        return dispatcher

    def _look_after(self) -> None:
        assert self._tasks is not None
        assert self._dispatcher is not None
        self._lives = self._tasks.create_task(self._live(self._dispatcher), name="away")

    async def _live(self, dispatcher: Dispatcher) -> None:
        await self._life.run(dispatcher)
        self._over.set()

    async def _leave_alone(self) -> None:
        if self._lives is not None:
            self._lives.cancel()
            await asyncio.wait({self._lives})
            self._lives = None

    def _status(self) -> dict[str, Any]:
        shim = self._shim
        facts = shim.survey.facts if shim.survey is not None else None
        return {
            "pid": shim.pid,
            "state": str(shim.state),
            "node": shim.session.destination.node if shim.session is not None else 0,
            "address": shim.session.destination.address if shim.session is not None else "",
            "moves": shim.record.moves,
            "members": shim.family.born,
            "uid": shim.record.uid,
            "command": facts.comm if facts is not None else shim.record.command,
            "cpu_s": shim.usage.cpu_s,
            "rss_bytes": shim.usage.rss_bytes,
            "run_delay_s": shim.usage.run_delay_s,
            "member_uses": {str(pid): use for pid, use in shim.usage.members.items()},
            "shim_pid": os.getpid(),
            "protocol": PROTOCOL,
            "waiting": shim.is_waiting,
            "migrations": [session.migration_id for session in shim.sessions if session.is_open],
        }

    def _whereabouts(self) -> str:
        node = self._shim.session.destination.node if self._shim.session is not None else 0
        words = {State.AWAY: f"running on node {node}", State.DEAD: "gone"}
        return words.get(self._shim.state, "running at home")


async def _again(move: _Move, times: int, has_passed: Callable[[MosixError], Awaitable[bool]]) -> dict[str, Any]:
    """Move; after an error up to so many times more, when `has_passed` has waited and thinks that worth it."""
    for _ in range(times):
        try:
            return await move()
        except MosixError as error:
            if not await has_passed(error):
                raise
    return await move()


async def _sequel(reader: asyncio.StreamReader) -> dict[str, Any]:
    with contextlib.suppress(ValueError, OSError):  # the daemon went away
        return dict(json.loads(await reader.readline()))
    return {}


def _as_dict(report: MoveReport) -> dict[str, Any]:
    built: dict[str, Any] = msgspec.to_builtins(report)
    return built
