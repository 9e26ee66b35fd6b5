"""The home shim: one helper process per migrated tree, which outlives the daemon.

It serves the requests of `migrated.wire.requests` on its own socket in the run directory, one move at a time.  It exits
when the process is home again or has ended.  See docs/dev/requests.md.
"""

import asyncio
import contextlib
import logging
import os
from collections.abc import Callable, Coroutine
from pathlib import Path

import msgspec

from migrated.core.commit_states import State
from migrated.core.errors import ProcessGone
from migrated.home.recalls import HomeRecalls
from migrated.home.remote_session import clear_directory, close_session
from migrated.home.requests.moves import HomeMoves
from migrated.home.state import HomeState
from migrated.linux.clock import now
from migrated.probe.relatives import is_exiting
from migrated.probe.status import state_of
from migrated.wire.request_socket import decode_request, encode_line
from migrated.wire.requests import (
    AnswerLine,
    CancelRequest,
    MoveProgress,
    MoveReport,
    MoveRequest,
    MovingRequest,
    NoResult,
    ProgressLine,
    ReportProgress,
    ShimRequest,
    ShimResult,
    ShimStatus,
    ShutOutRequest,
    StatusRequest,
)
from omprotocol.errors import EXIT_NOT_FOUND, MosixError
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
IDLE_S = scaled(20.0)
_AT_REST = State.LOCAL, State.HOME, State.DEAD
_UNDO_S = scaled(10.0)
_REQUEST_BYTES = 65536
_CLOSE_TIMEOUT_S = scaled(5.0)


class HomeShim:
    """Serves the requests for one HomeState.  The tasks of its moves run in `tasks`."""

    def __init__(self, home: HomeState, tasks: asyncio.TaskGroup) -> None:
        self._home = home
        self._tasks = tasks
        self._busy = asyncio.Lock()
        self._is_leaving = False
        self._over = asyncio.Event()
        self._moves = HomeMoves(home, tasks, self._over)
        self._recalls = HomeRecalls(home, self._busy)
        self._helpers: set[asyncio.Task[None]] = set()
        self._requests = 0
        self._clients: dict[asyncio.Task[None] | None, asyncio.StreamWriter] = {}

    async def run(self, socket_path: Path, on_ready: Callable[[], None]) -> None:
        """Serve until the process needs no shim any more.  Calls `on_ready` once the socket accepts connections."""
        socket_path.unlink(missing_ok=True)
        server = await asyncio.start_unix_server(self._serve, socket_path, limit=_REQUEST_BYTES)
        socket_path.chmod(0o600)
        self._start_helper(self._end_when_idle(), "idle")
        self._start_helper(self._recalls.run(), "recalls")
        try:
            on_ready()
            await self._over.wait()
        finally:
            server.close()
            socket_path.unlink(missing_ok=True)
            for helper in self._helpers:
                helper.cancel()
        await self._shut_down()
        for writer in self._clients.values():
            writer.close()
        if clients := [client for client in self._clients if client is not None]:
            await asyncio.wait(clients, timeout=_CLOSE_TIMEOUT_S)

    def _start_helper(self, work: Coroutine[None, None, None], name: str) -> None:
        self._helpers.add(task := self._tasks.create_task(work, name=name))
        task.add_done_callback(self._helpers.discard)

    async def _shut_down(self) -> None:
        await self._home.at("home-over")
        # First release what a new shim for this process would need: this one may go on feeding a pipe for long.
        with contextlib.suppress(OSError):
            self._home.journal.remove(self._home.pid)
        clear_directory(self._home.work_dir / "images")
        if self._home.state in (State.HOME, State.DEAD):
            self._home.close_resources()  # or the next shim would take this one for another reader of the input
        self._home.lock.release()
        await self._home.at("home-unlocked")
        if self._home.state is State.HOME:
            for descendant in self._home.originals.descendants.members.values():
                descendant.close()
        session = self._home.session
        if session is not None:
            await session.link.finish(_CLOSE_TIMEOUT_S)
            close_session(self._home, session)
        self._home.close_resources()
        self._home.originals.descendants.close()
        if self._home.originals.channel is not None:
            self._home.originals.channel.close()
        await self._home.serve_lingering()

    async def _end_when_idle(self) -> None:
        """Exit if the process is at home and no request has arrived for IDLE_S."""
        while True:
            seen = self._requests
            await asyncio.sleep(IDLE_S)
            if self._home.state is State.LOCAL and seen == self._requests and not self._busy.locked():
                self._over.set()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        client: asyncio.Task[None] | None = asyncio.current_task()
        self._clients[client] = writer
        try:
            while line := await reader.readline():
                self._requests += 1
                await self._answer(line, writer)
        except ValueError, OSError:
            pass  # the client has gone, or was not the daemon
        finally:
            del self._clients[client]
            writer.close()

    async def _answer(self, line: bytes, writer: asyncio.StreamWriter) -> None:
        async def progress(step: MoveProgress) -> None:
            with contextlib.suppress(OSError):
                writer.write(encode_line(ProgressLine(step)))

        try:
            request = decode_request(line)
        except msgspec.ValidationError as error:
            refusal = MosixError("bad-request", f"The shim knows no such request: {error}.")
            answer: AnswerLine[ShimResult] = AnswerLine(ok=False, over=False, error=refusal.to_wire())
        else:
            answer = await self._answer_to(request, progress)
        if answer.over:
            self._over.set()
        with contextlib.suppress(OSError):
            writer.write(encode_line(answer))
            await writer.drain()

    async def _answer_to(self, request: ShimRequest, progress: ReportProgress) -> AnswerLine[ShimResult]:
        home, result, failure = self._home, None, None
        try:
            result = await self._do(request, progress)
        except MosixError as error:
            failure = self._cause_of(error).to_wire()
        except Exception as error:
            failure = self._unexpected(error).to_wire()
        is_needed = self._busy.locked() or self._moves.is_supervising  # the move or the supervisor ends the shim
        over = isinstance(request, MovingRequest) and home.state in _AT_REST and not is_needed
        return AnswerLine(ok=failure is None, over=over, result=result, error=failure)

    def _unexpected(self, error: Exception) -> MosixError:
        """Call this while `error` is being handled.  Any read of /proc may fail if the process is killed."""
        pid = self._home.pid
        if isinstance(error, OSError) and (is_exiting(pid) or state_of(pid) in "ZX"):
            return ProcessGone(pid)
        _log.exception("shim.request_failed", extra={"pid": pid})
        return MosixError("internal", f"Moving process {pid} failed ({error}); it is {self._location()}.", 255)

    def _cause_of(self, error: MosixError) -> MosixError:
        """The daemon cannot see that a body has ended, since its deputy lives until the last output is read."""
        home = self._home
        if not self._moves.has_body_ended:
            return error
        text = f"Process {home.pid} has ended on node {home.record.node}; it is listed until its output has been read."
        return MosixError("ended", text, EXIT_NOT_FOUND)

    async def _do(self, request: ShimRequest, progress: ReportProgress) -> ShimResult:
        if isinstance(request, StatusRequest):
            return self._status()
        if isinstance(request, CancelRequest):
            if not self._home.is_recalled:
                self._home.request.cancellation.request()
            return NoResult()
        if isinstance(request, ShutOutRequest):
            self._shut_out(request)
            return NoResult()
        return await self._move(request, progress)

    async def _move(self, request: MovingRequest, progress: ReportProgress) -> MoveReport:
        """Waits for a move in progress.  The daemon's turns do not cover that of a child, or of an earlier daemon."""
        if isinstance(request, MoveRequest) and self._is_leaving:
            raise MosixError("busy", "Process was already sent elsewhere.", 255)
        async with self._busy:
            self._is_leaving = isinstance(request, MoveRequest)
            try:
                return await self._moves.carry_out(request, progress, is_recall=self._recalls.is_under_way)
            finally:
                self._is_leaving = False

    def _shut_out(self, request: ShutOutRequest) -> None:
        """A recovery needs the file server for its undo, and then ends it."""
        for session in self._home.sessions:
            if request.covers(session.node, session.destination.node_id):
                session.fence.close()
                session.link.close()
                if session.file_server is not None:
                    asyncio.get_running_loop().call_later(_UNDO_S, session.file_server.kill)

    def _status(self) -> ShimStatus:
        home = self._home
        facts = home.description.survey.facts if home.description.survey is not None else None
        return ShimStatus(
            pid=home.pid,
            state=str(home.state),
            node=home.session.destination.node if home.session is not None else 0,
            address=home.session.destination.address if home.session is not None else "",
            moves=home.record.moves,
            members=home.originals.descendants.start_ticks,
            uid=home.record.uid,
            command=facts.comm if facts is not None else home.record.command,
            cpu_s=home.description.usage.cpu_s,
            rss_bytes=home.description.usage.rss_bytes,
            swap_bytes=home.description.usage.swap_bytes,
            tree_bytes=home.description.usage.tree_bytes,
            run_delay_s=home.description.usage.run_delay_s,
            member_uses=home.description.usage.members,
            shim_pid=os.getpid(),
            waiting=home.is_listed_as_waiting,
            outlook=home.outlook,
            failed_recall=home.failed_recall,
            locks=home.worker.lock_use,
            kept_for_s=home.lease.kept_for_s(now()),
            migrations=[session.migration_id for session in home.sessions if session.is_open],
        )

    def _location(self) -> str:
        node = self._home.session.destination.node if self._home.session is not None else 0
        words = {State.AWAY: f"running on node {node}", State.DEAD: "gone"}
        return words.get(self._home.state, "running at home")
