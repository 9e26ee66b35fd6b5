"""Runs commands against the real control server and admin service, with a fake cluster and fake migrations.

Commands run in a thread of the test process, so hundreds of invocations stay fast.
"""

import asyncio
import contextlib
import os
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from io import StringIO
from pathlib import Path
from typing import Any

import pytest

from omdiscd.admin.service import AdminService
from omdiscd.admin.verbs import AdminVerbs
from omdiscd.control.registry import Registry
from omdiscd.control.server import ControlServer
from omdiscd.io.peer_server import PeerRegistry
from omprotocol.errors import MosixError
from tests.support.fake_cluster import FakeCluster, FakeMigration

WAIT_S = 60


@dataclass
class Outcome:
    """The exit status and the output of a command."""

    status: int
    out: str
    err: str


@dataclass
class CommandBench:
    """An in-process node that tests run commands against."""

    run_dir: Path
    state_dir: Path
    cluster: FakeCluster
    migration: FakeMigration = field(default_factory=FakeMigration)
    registry: Registry = field(default_factory=Registry)
    problems: dict[str, list[str]] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.service = AdminService(self.state_dir, self.cluster, self.migration, speed=9967)
        AdminVerbs(self.service).register(self.registry, PeerRegistry())
        self.registry.add("node.problems", self._problems, "anyone")
        self.registry.add("node.find", self._find, "anyone")
        self.registry.add("placement.expect", self._expect, "anyone")

    async def _problems(self, _caller, _args):
        return {"node": 1, "problems": self.problems}

    async def _find(self, _caller, args):
        raise MosixError("no-such-node", f"No node is called {args['name']}.")

    async def _expect(self, _caller, _args):
        return {}

    async def say(self, main: Callable[[Sequence[str]], int], *words: str) -> Outcome:
        """Run a command's main with these arguments."""

        def captured() -> Outcome:
            out, err = _Text(), _Text()
            with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
                status = main(list(words))
            return Outcome(status, out.getvalue(), err.getvalue())

        async with asyncio.timeout(WAIT_S):
            return await asyncio.to_thread(captured)


class _Text(StringIO):
    def fileno(self) -> int:
        raise OSError("not a file")


async def answer_facts(_verb: str, _args: Mapping[str, Any]) -> dict[str, Any]:
    """Return the canned load, speed and memory figures of another node."""
    return {
        "load": 50, "speed": 15000, "cpus": 2, "util": 200, "mem": 10, "rmem": 5, "tmem": 20, "status": 11,
    }  # fmt: skip


@contextlib.asynccontextmanager
async def command_bench(base: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[CommandBench]:
    """Serve node 1 of a fake cluster in which node 2 answers and node 3 does not."""
    run_dir, state_dir = base / "run", base / "state"
    run_dir.mkdir()
    state_dir.mkdir()
    monkeypatch.setenv("OPENMOSIX_RUN_DIR", str(run_dir))
    monkeypatch.setenv("OPENMOSIX_STATE_DIR", str(state_dir))
    monkeypatch.setenv("OPENMOSIX_ETC_DIR", str(base / "etc"))
    bench = CommandBench(run_dir, state_dir, FakeCluster(1, {2: answer_facts, 3: None}))
    control, admin = asyncio.Event(), asyncio.Event()

    async def serve() -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(ControlServer(run_dir / "control", bench.registry, admin_gid=os.getegid()).run(control))
            tasks.create_task(bench.service.run(admin))

    serving = asyncio.create_task(serve())
    try:
        async with asyncio.timeout(WAIT_S):
            await control.wait()
            await admin.wait()
        yield bench
    finally:
        serving.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await serving
