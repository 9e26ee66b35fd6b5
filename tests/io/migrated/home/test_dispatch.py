"""The home dispatcher over real sockets: cancelled orders and a host that stalls."""

import asyncio
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from migrated.core.commit_states import State
from migrated.deputy.process_lock import ProcessLock
from migrated.home.dispatch import HomeDispatcher
from migrated.home.fence import JobFence
from migrated.home.journal import Journal, Record
from migrated.home.state import HomeSpec, HomeState, HostSession
from migrated.mfs.server.undo.fence import SOLE_JOB, FileFence
from migrated.probe.progress import Stalled
from migrated.wire.connection import connected_pair
from migrated.wire.link import Link
from migrated.wire.messages import Hello, LeaseGranted, LeaseRequest, Pages, Resume, Resumed
from omprotocol import linux_calls
from omprotocol.certificates import Identity

PID = os.getpid()
TIMEOUT_S = 30.0
HELLO = Hello("", "")


@pytest.fixture
def shim(tmp_path: Path) -> Iterator[HomeState]:
    lock = ProcessLock.take(tmp_path / "away" / str(PID), PID)
    identity = Identity.create(bytes(32), 1)
    spec = HomeSpec(PID, 0, 1, str(tmp_path), str(tmp_path), identity)
    record = Record(PID, 0, "", "", 1, State.AWAY, 1, 2, "", 0, "test")
    yield HomeState(spec, identity, Journal(tmp_path), record, lock, pidfd := linux_calls.pidfd_open(PID))
    os.close(pidfd)
    lock.release()


def session_on(link: Link) -> HostSession:
    unused = dict.fromkeys(("destination", "migration_id", "token", "invalidations"))
    ports = dict.fromkeys(("control_port", "pages_port", "files_port"), 0)
    fence = JobFence(FileFence(), SOLE_JOB, PID)
    return HostSession(2, link, fence=fence, **unused, **ports)


async def test_answers_to_a_cancelled_order_are_dropped_and_block_no_lease(shim: HomeState) -> None:
    ours, theirs = [Link(end, HELLO) for end in await connected_pair(shim.identity, 1)]
    dispatcher = HomeDispatcher(shim, session_on(ours))
    reading = asyncio.create_task(dispatcher.run())
    for address in range(100):
        await theirs.send(Pages(address=address, data=b""))
    assert (await dispatcher.answer(Pages, TIMEOUT_S)).address == 0
    await dispatcher.resume_guest()
    await theirs.send(LeaseRequest(number=1))
    async with asyncio.timeout(TIMEOUT_S):
        assert await theirs.receive() == Resume()
        assert await theirs.receive() == LeaseGranted(number=1)
    for message in (Pages(address=100, data=b""), Resumed(), Pages(address=101, data=b"")):
        await theirs.send(message)
    assert (await dispatcher.answer(Pages, TIMEOUT_S)).address == 101
    theirs.close()
    await reading
    ours.close()


async def test_only_heartbeats_extend_the_wait_for_an_answer(shim: HomeState) -> None:
    ours, theirs = [Link(end, HELLO) for end in await connected_pair(shim.identity, 1)]
    dispatcher = HomeDispatcher(shim, session_on(ours))
    reading = asyncio.create_task(dispatcher.run())
    waiting = asyncio.create_task(dispatcher.answer(Pages, 0.2))
    for _ in range(50):
        await theirs.send(LeaseRequest(number=0))
        await asyncio.sleep(0.01)
    assert not waiting.done()
    async with asyncio.timeout(TIMEOUT_S):
        while not waiting.done():
            await theirs.send(LeaseRequest(number=1))
            await asyncio.sleep(0.01)
    assert isinstance(waiting.exception(), Stalled)
    theirs.close()
    await reading
    ours.close()
