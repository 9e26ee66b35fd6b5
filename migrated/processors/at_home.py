"""The tracing of processes that have come home from a processor with instructions that home's lacks.

The shim that restored them stays as their tracer, until they end, start another program, or leave again.  A link in
the run directory names that shim for each process.  The shim of the next move takes them over through its socket.
"""

import asyncio
import contextlib
import functools
import logging
import os
from collections import defaultdict
from collections.abc import Collection, Iterable
from pathlib import Path
from typing import Any, Final

import msgspec

from migrated.core.errors import ProcessGone
from migrated.core.processor_history import FaultSite, ProcessorHistory
from migrated.linux.clock import now
from migrated.probe.maps import read_status
from migrated.probe.status import sigill_tracer_of
from migrated.processors.tracer import TracerOwner, sigill_tracer
from migrated.ptrace.freezer import Freezer
from omprotocol import control
from omprotocol.errors import MosixError
from omprotocol.paths import Paths
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
_MOVE_TIMEOUT_S, _HANDOVER_TIMEOUT_S = scaled(120.0), scaled(30.0)
_SHORTEST_PAUSE_S, _LONGEST_PAUSE_S = 1.0, 30.0
_LINE_BYTES: Final = 1 << 20


class TracedTree(msgspec.Struct):
    """What passes from one tracer to the next.  Times are those of `migrated.linux.clock`.

    `waits_since_s`: when a thread first needed the move that has not happened yet; 0 if none does.
    """

    history: ProcessorHistory
    waits_since_s: float = 0.0
    asked_s: float = 0.0


class _Handover(msgspec.Struct):
    """The request to stop tracing these processes, which are frozen.  The answer is a list of TracedTree."""

    pids: list[int]
    freezer: dict[str, Any]


class HomeTracing(TracerOwner):
    """Processes with one history.  A SIGILL is delivered once they have waited `grace_s` for another node."""

    def __init__(self, run_dir: Path, tree: TracedTree, grace_s: float) -> None:
        self.tree = tree
        self._paths, self._grace_s = Paths(run_dir=run_dir), grace_s
        self._pids: set[int] = set()
        self._detached: list[int] = []
        self._is_empty = asyncio.Event()
        self._asking: asyncio.Task[None] | None = None

    def attach(self, pids: Iterable[int]) -> None:
        """See `SigillTracer.attach`.  Raises OSError."""
        _handover_server(self._paths).users.add(self)
        sigill_tracer().attach(pids, self)

    def detach_frozen(self, freezer: Freezer) -> None:
        """Leave the processes in `freezer` to CRIU.  See `SigillTracer.detach_frozen`."""
        self._detached = [pid for pid in freezer.tree if pid in self._pids]
        if self._detached:
            sigill_tracer().detach_frozen(self._detached, freezer)

    def attach_again(self) -> None:
        """Undo `detach_frozen`, before the thaw.  Idempotent."""
        pids, self._detached = self._detached, []
        self.attach(pids)

    async def until_released(self) -> None:
        """Return when none of its processes is traced any more."""
        while self._pids:
            self._is_empty.clear()
            await self._is_empty.wait()
        await _handover_server(self._paths).leave(self)

    def began(self, tid: int) -> None:
        with contextlib.suppress(ProcessGone):
            if int(read_status(tid)["Tgid"]) == tid:
                self._pids.add(tid)
                link = self._paths.traced_dir / str(tid)
                try:
                    link.unlink(missing_ok=True)
                    link.symlink_to(str(os.getpid()))
                except OSError as error:  # the process then looks as if a debugger had it, and cannot move
                    _log.warning("tracer.not_recorded", extra={"pid": tid, "why": str(error)})

    def ended(self, tid: int) -> None:
        if tid in self._pids:
            self._pids.remove(tid)
            (self._paths.traced_dir / str(tid)).unlink(missing_ok=True)
            self._is_empty.set()

    def started_program(self, pid: int) -> None:
        sigill_tracer().release(pid)  # the new program looks at this processor

    def should_wait(self, tid: int, address: int) -> bool:
        tree, site = self.tree, FaultSite(int(read_status(tid)["Tgid"]), address)
        tree.history.note_fault(site, tree.history.processors[0])
        tree.waits_since_s = tree.waits_since_s or now()
        needs, waited_s = tree.history.needs(site), now() - tree.waits_since_s
        if not needs or waited_s > self._grace_s:
            tree.waits_since_s = 0.0
            _log.warning("home.sigill_delivered", extra={"pid": site.pid, "address": f"{address:#x}", "needs": needs})
            return False
        pause_s = min(max(waited_s / 2, _SHORTEST_PAUSE_S), _LONGEST_PAUSE_S)
        if (self._asking is None or self._asking.done()) and now() > tree.asked_s + pause_s:
            tree.asked_s = now()
            self._asking = asyncio.create_task(self._ask_daemon(site.pid, needs), name="missing instruction")
        return True

    async def _ask_daemon(self, pid: int, needs: list[str]) -> None:
        order = {"pid": pid, "needs": needs}
        try:
            await asyncio.to_thread(control.request, "migrate", order, None, _MOVE_TIMEOUT_S, self._paths)
        except MosixError as error:
            _log.warning("home.instruction_missing", extra={"pid": pid, "why": error.message})
        else:
            self.tree.waits_since_s = 0.0


def tracers_of(pids: Iterable[int]) -> dict[int, list[int]]:
    """Those of the processes that other shims trace, by the PID of the shim."""
    found = defaultdict(list)
    for pid in pids:
        if (tracer := sigill_tracer_of(pid)) not in (0, os.getpid()):
            found[tracer].append(pid)
    return found


async def take_over(run_dir: Path, tracer: int, pids: Collection[int], freezer: Freezer) -> list[TracedTree]:
    """Have the shim `tracer` detach from these processes, which are in `freezer` and frozen.

    The caller must wait until they are frozen again.  Raises OSError, TimeoutError.
    """
    async with asyncio.timeout(_HANDOVER_TIMEOUT_S):
        reader, writer = await asyncio.open_unix_connection(_socket(Paths(run_dir=run_dir), tracer), limit=_LINE_BYTES)
        with contextlib.closing(writer):
            writer.write(msgspec.json.encode(_Handover(list(pids), freezer.to_json())) + b"\n")
            try:
                return msgspec.json.decode(await reader.readline(), type=list[TracedTree])
            except msgspec.DecodeError as error:
                raise OSError(f"its tracer, process {tracer}, has not let it go") from error


class _HandoverServer:
    """Listens while this process has a HomeTracing."""

    def __init__(self, paths: Paths) -> None:
        paths.traced_dir.mkdir(0o700, exist_ok=True)
        self.users: set[HomeTracing] = set()
        self._path = _socket(paths, os.getpid())
        self._clients: set[asyncio.Task[Any]] = set()
        self._starting = asyncio.ensure_future(asyncio.start_unix_server(self._serve, self._path, limit=_LINE_BYTES))

    async def leave(self, user: HomeTracing) -> None:
        server = await self._starting
        while self._clients:
            await asyncio.wait(self._clients)
        if user in self.users:
            self.users.remove(user)
            if not self.users:
                _handover_server.cache_clear()
                server.close()
                self._path.unlink(missing_ok=True)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._clients.add(client := asyncio.ensure_future(self._answer(reader, writer)))
        client.add_done_callback(self._clients.remove)

    async def _answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            async with asyncio.timeout(_HANDOVER_TIMEOUT_S):
                request, tracer = msgspec.json.decode(await reader.readline(), type=_Handover), sigill_tracer()
                owners = {tracer.owner_of(pid) for pid in request.pids}
                if pids := [pid for pid in request.pids if tracer.has(pid)]:
                    tracer.detach_frozen(pids, Freezer.from_json(request.freezer))
                writer.write(msgspec.json.encode([user.tree for user in self.users if user in owners]) + b"\n")
                await writer.drain()
        except (MosixError, OSError, ValueError) as error:
            _log.warning("tracer.not_handed_over", extra={"why": str(error)})
        finally:
            writer.close()


@functools.cache
def _handover_server(paths: Paths) -> _HandoverServer:
    return _HandoverServer(paths)


def _socket(paths: Paths, tracer: int) -> Path:
    return paths.traced_dir / f"{tracer}.socket"
