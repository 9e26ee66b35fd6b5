"""Callers that hang up in the middle of a request, and handlers that fail, on the daemon's own event loop (uvloop)."""

import asyncio
import contextlib
import os
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
import uvloop

from omdiscd.admin.service import AdminService
from omdiscd.control.registry import Caller, Registry
from omdiscd.control.server import ControlServer
from omdiscd.io.event_loop import new_event_loop
from omdiscd.io.peer_server import PeerCaller, PeerRegistry, PeerServer
from omprotocol import control, peer
from omprotocol.certificates import Identity, server_context
from omprotocol.errors import MosixError
from omprotocol.frames import FRAME_LIMIT_BYTES
from omprotocol.paths import Paths
from tests.support.fake_cluster import FakeCluster, FakeMigration

DEADLINE_S = 30.0
KEY = bytes(range(32))
STEPS = 5
Ask = Callable[[str], Awaitable[dict[str, Any]]]


class Handlers:
    """The same verbs for both servers."""

    def __init__(self) -> None:
        self.entered, self.release, self.finished = asyncio.Event(), asyncio.Event(), asyncio.Event()

    def register(self, verbs: Registry, peer_verbs: PeerRegistry) -> None:
        for handler in (self.work, self.echo, self.unencodable, self.huge, self.odd_name):
            verbs.add(handler.__name__, handler, "anyone")
            peer_verbs.add(handler.__name__, handler)

    async def work(self, caller: Caller | PeerCaller, _args: dict[str, Any]) -> dict[str, Any]:
        await caller.progress({"unread": True})
        self.entered.set()
        await self.release.wait()
        for step in range(STEPS):
            await asyncio.sleep(0.01)  # the loop notices the hang-up
            await caller.progress({"step": step})
        self.finished.set()
        return {}

    async def echo(self, caller: Caller | PeerCaller, _args: dict[str, Any]) -> dict[str, Any]:
        await caller.progress({"unencodable": object()})
        return {"alive": True}

    async def unencodable(self, _caller: Caller | PeerCaller, _args: dict[str, Any]) -> dict[str, Any]:
        return {"value": object()}

    async def huge(self, _caller: Caller | PeerCaller, _args: dict[str, Any]) -> dict[str, Any]:
        return {"value": "x" * FRAME_LIMIT_BYTES}

    async def odd_name(self, _caller: Caller | PeerCaller, _args: dict[str, Any]) -> dict[str, Any]:
        raise MosixError("unmovable", os.fsdecode(b"it holds /tmp/\xff"))


@contextlib.asynccontextmanager
async def running(run: Callable[[asyncio.Event], Awaitable[None]]) -> AsyncIterator[None]:
    """Run a server beside the block; an exception that escapes the server fails the block."""
    ready = asyncio.Event()

    async def serve() -> None:
        await run(ready)

    async with asyncio.timeout(DEADLINE_S), asyncio.TaskGroup() as tasks:
        server = tasks.create_task(serve())
        await ready.wait()
        yield
        server.cancel()


async def assert_failures_stay_in_their_request(ask: Ask) -> None:
    with pytest.raises(MosixError) as unencodable:
        await ask("unencodable")
    assert unencodable.value.code == "internal"
    with pytest.raises(MosixError, match=r"it holds /tmp/\\udcff"):
        await ask("odd_name")
    assert await ask("echo") == {"alive": True}


def test_control_socket(tmp_path: Path) -> None:
    async def scenario() -> None:
        paths, registry, handlers = Paths(run_dir=tmp_path), Registry(), Handlers()
        handlers.register(registry, PeerRegistry())
        async with running(ControlServer(paths.control_socket, registry).run):
            _, writer = await asyncio.open_unix_connection(str(paths.control_socket))
            writer.transport.pause_reading()  # type: ignore[attr-defined]
            writer.write(b'{"v":1,"verb":"work"}\n')
            await handlers.entered.wait()
            writer.transport.abort()
            handlers.release.set()
            await handlers.finished.wait()
            await assert_failures_stay_in_their_request(
                lambda verb: asyncio.to_thread(control.request, verb, paths=paths)
            )

    uvloop.run(scenario())


def test_peer_server() -> None:
    async def ignore(_body: dict[str, Any]) -> None:
        return None

    async def scenario() -> None:
        registry, handlers, identity = PeerRegistry(), Handlers(), Identity.create(KEY, 2)
        handlers.register(Registry(), registry)
        server = PeerServer("127.0.0.1", 0, server_context(Identity.create(KEY, 1)), registry)

        async def ask(verb: str) -> dict[str, Any]:
            return await peer.call("127.0.0.1", server.port, identity, 1, verb, on_progress=ignore)

        async with running(server.run):
            caller = asyncio.create_task(ask("work"))
            await handlers.entered.wait()
            caller.cancel()
            handlers.release.set()
            await handlers.finished.wait()
            with pytest.raises(MosixError, match="longer than the limit"):
                await ask("huge")
            await assert_failures_stay_in_their_request(ask)

    uvloop.run(scenario())


def test_a_call_may_time_out_at_any_step_of_its_handshake(caplog: pytest.LogCaptureFixture) -> None:
    async def starved_caller(port: int) -> None:
        loop, identity = asyncio.get_running_loop(), Identity.create(KEY, 2)
        for steps in range(8):
            call = asyncio.create_task(peer.call("127.0.0.1", port, identity, 1, "ping"))
            for step in range(steps + 3):
                await asyncio.sleep(0)
                if step == steps:
                    call.cancel()
                loop.call_later(0.001, loop.call_soon, time.sleep, 0.02)  # the server answers before the next poll
                time.sleep(0.002)
            await asyncio.gather(call, return_exceptions=True)

    async def scenario() -> None:
        server = PeerServer("127.0.0.1", 0, server_context(Identity.create(KEY, 1)), PeerRegistry())
        async with running(server.run):
            await asyncio.to_thread(uvloop.run, starved_caller(server.port), loop_factory=new_event_loop)

    uvloop.run(scenario())
    assert caplog.text == ""


async def test_a_failing_background_move_is_logged(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    class Failing(FakeMigration):
        async def _go(self, pid: int, to: object) -> None:
            self.started.set()
            raise OSError("out of descriptors")

    migration = Failing()
    service = AdminService(tmp_path, FakeCluster(1, {2: None}), migration)
    async with running(service.run):
        service.start_move(os.getpid(), 2)
        await migration.started.wait()
    assert "out of descriptors" in caplog.text
