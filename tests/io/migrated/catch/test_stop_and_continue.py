"""A held process that is stopped and continued at the moment at which it is released or detached."""

# ruff: noqa: F811 - the fixture is imported

import asyncio
import os
import signal
from pathlib import Path

import pytest

from migrated.catch.waiting import wait_state
from migrated.core.reasons.placing import NotPlaced
from migrated.linux.procfs import pending_for_process
from tests.io.migrated.catch.test_held import Catch, caught, shell, until  # noqa: F401

pytestmark = pytest.mark.root


async def stop_and_continue(catch: Catch) -> None:
    """Leave the held process about to receive SIGTSTP, with SIGCONT pending."""
    await catch.commit()
    os.kill(catch.held.pid, signal.SIGWINCH)
    await until(lambda: catch.signals)
    os.kill(catch.held.pid, signal.SIGTSTP)
    os.waitid(os.P_PID, catch.held.pid, os.WSTOPPED | os.WNOWAIT)  # blocks, so the event loop does not see it
    os.kill(catch.held.pid, signal.SIGCONT)


def test_a_released_process_runs(shell: Path) -> None:
    async def check() -> None:
        async with caught(shell) as catch:
            await stop_and_continue(catch)
            await catch.held.release(NotPlaced.START_HOST_FULL(node=2))
            try:
                assert await catch.line() == "ran"
            finally:
                catch.parent.kill()

    asyncio.run(check())


def test_a_detached_process_keeps_its_sigcont(shell: Path) -> None:
    async def check() -> None:
        async with caught(shell) as catch:
            await stop_and_continue(catch)
            await catch.held.detach()
            assert pending_for_process(catch.held.pid) == {signal.SIGCONT}
            assert [info[0] for info in catch.signals] == [signal.SIGWINCH, signal.SIGTSTP]

    asyncio.run(check())


def test_a_process_that_was_stopped_before_it_forked_has_no_witness(shell: Path) -> None:
    async def check() -> None:
        async with caught(shell) as catch:
            catch.held.describe()
            await until(lambda: wait_state(catch.held.pid))
            os.kill(catch.held.pid, signal.SIGSTOP)
            assert await catch.line() == f"stopped {signal.SIGSTOP}"
            await catch.held.commit(catch.signals.append, catch.killed.set)
            await until(lambda: catch.signals)
            await catch.held.detach()
            assert catch.held.witness is None

    asyncio.run(check())
