"""When a process counts as idle, and what ends that."""

import asyncio
import errno
import logging
import os
import signal
import subprocess
from collections.abc import Iterator

import pytest

from migrated.probe import idle_watch
from migrated.probe.idle_watch import IdleWatch
from tests.support.switch_events import require_switch_events

pytestmark = pytest.mark.root
DEADLINE_S, NEVER_S = 60, 3600


@pytest.fixture
def cat() -> Iterator[subprocess.Popen]:
    require_switch_events()
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as process:
        process.stdin.write(b"x")
        process.stdout.read(1)
        yield process
        process.kill()


async def until_idle(pid: int, every_s: float = NEVER_S, parent: int = 0) -> IdleWatch:
    watch = IdleWatch()
    async with asyncio.timeout(DEADLINE_S):
        while not watch.is_idle:
            await asyncio.sleep(0.01)
            with open(f"/proc/{pid}/syscall") as call:  # "running" until it has left its processor
                if call.read().startswith("0 "):
                    watch.check(lambda: [pid], every_s, parent=parent)
    return watch


@pytest.mark.parametrize("cause", ["input", "stop", "kill", "parent", "no check"])
async def test_an_event_ends_the_idle_state(cat: subprocess.Popen, cause: str) -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as parent:
        watch = await until_idle(cat.pid, 0.01 if cause == "no check" else NEVER_S, parent.pid)
        if cause == "input":
            cat.stdin.write(b"x")
        elif cause == "parent":
            parent.kill()
        elif cause != "no check":
            cat.send_signal(signal.SIGSTOP if cause == "stop" else signal.SIGKILL)
        await asyncio.wait_for(watch.next_poll(0.01), DEADLINE_S)
        assert not watch.is_idle
    with open("/proc/self/maps") as maps:
        assert "[perf_event]" not in maps.read()


async def test_a_suspended_poll_runs_at_the_next_check(cat: subprocess.Popen) -> None:
    watch = await until_idle(cat.pid)
    poll = asyncio.create_task(watch.next_poll(0.001))
    assert not (await asyncio.wait([poll], timeout=0.05))[0]
    watch.check(lambda: [cat.pid], NEVER_S)
    await asyncio.wait_for(poll, DEADLINE_S)
    assert watch.is_idle
    watch.end()


async def test_without_perf_events_the_polls_go_on(cat: subprocess.Popen, monkeypatch, caplog) -> None:
    def refuse(_tid: int) -> None:
        raise OSError(errno.EPERM, os.strerror(errno.EPERM))

    (watch := await until_idle(cat.pid)).end()
    monkeypatch.setattr(idle_watch, "switch_event", refuse)
    caplog.set_level(logging.INFO, idle_watch.__name__)
    for _ in range(4):
        watch.check(lambda: [cat.pid], NEVER_S)
        assert not watch.is_idle
    assert caplog.messages.count("shim.polls_while_idle") == 1
