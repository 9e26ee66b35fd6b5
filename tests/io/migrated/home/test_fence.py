"""The fence for the link, with a real process in place of the root's deputy."""

import asyncio
import os
import subprocess
from collections.abc import Iterator
from typing import Any

import pytest

from migrated.home import fence as fence_module
from migrated.home.fence import JobFence
from migrated.linux.poll import readable
from migrated.mfs.server.undo.fence import SOLE_JOB, FileFence
from migrated.relay.messages import Data
from migrated.wire.messages import BodyEnded, Message
from omprotocol import linux_calls


class Host:
    """The other end of a link, and what has reached home through the fence."""

    is_closed = False

    def __init__(self, deputy: subprocess.Popen[bytes], pidfd: int) -> None:
        self._deputy, self._pidfd = deputy, pidfd
        self.fence = JobFence(FileFence(), SOLE_JOB, deputy.pid)
        self.handled: list[Message] = []
        self.answers = asyncio.Event()

    def post(self, message: Message) -> None:
        pass

    async def caught_up(self) -> None:
        pass

    async def delivered(self) -> None:
        await self.answers.wait()

    def says(self, message: Message) -> None:
        if not self.fence.intercepts(message, self.handled.append, is_root_dead=bool(readable([self._pidfd], 0))):
            self.handled.append(message)

    def kill_deputy(self) -> None:
        self._deputy.kill()
        self._deputy.wait()


@pytest.fixture
def host() -> Iterator[Any]:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as deputy:
        yield Host(deputy, pidfd := linux_calls.pidfd_open(deputy.pid))
        os.close(pidfd)


@pytest.mark.parametrize("has_orphans", [False, True])
def test_output_after_a_kill_passes_only_if_it_can_be_a_childs(host: Any, has_orphans: bool) -> None:
    before, after, ended = Data(1, b"before"), Data(1, b"after"), BodyEnded("signal", 9, {}, has_orphans)
    host.says(before)
    host.kill_deputy()
    host.says(after)
    assert host.handled == [before]
    host.says(ended)
    assert host.handled == ([before, after, ended] if has_orphans else [before, ended])
    assert host.fence.is_closed != has_orphans


async def test_a_silent_host_loses_the_children_too(host: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fence_module, "CONFIRM_S", 0.6)
    host.kill_deputy()
    await host.fence.kill_root(host)
    host.says(Data(1, b"late"))
    assert host.fence.is_closed
    assert not host.handled
