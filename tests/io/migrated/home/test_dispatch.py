"""The talk of the shims, over real sockets: what was called off leaves nothing behind."""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from migrated.core.commit_states import State
from migrated.deputy.process_lock import ProcessLock
from migrated.home.dispatch import Dispatcher
from migrated.home.journal import Journal, Record
from migrated.home.state import HomeSpec, HomeState
from migrated.resources.interface import Session
from migrated.wire.link import Connection, Link
from migrated.wire.messages import Hello, LeaseAsked, LeaseGranted, Pages, Resume, Resumed
from omprotocol.certificates import Identity

PID = os.getpid()
PATIENCE_S = 30.0
HELLO = Hello("", "")


@pytest.fixture
def shim(tmp_path: Path) -> Iterator[HomeState]:
    claim = ProcessLock.take(tmp_path / "away" / str(PID), PID)
    identity = Identity.create(bytes(32), 1)
    spec = HomeSpec(PID, 0, 1, str(tmp_path), str(tmp_path), identity)
    record = Record(PID, 0, "", "", 1, State.AWAY, 1, 2, "", 0, "test")
    yield HomeState(spec, identity, Journal(tmp_path), record, claim, -1)
    claim.release()


async def test_an_order_called_off_costs_no_lease_and_answers_no_later_one(shim: HomeState) -> None:
    ours, theirs = [Link(Connection(*await asyncio.open_connection(sock=end)), HELLO) for end in socket.socketpair()]
    conversation = Dispatcher(shim, Session(2, ours, is_local=False, has_file_server=False))
    talk = asyncio.create_task(conversation.run())
    for address in range(100):
        await theirs.send(Pages(address=address, data=b""))
    assert (await conversation.answer(Pages, PATIENCE_S)).address == 0
    await conversation.let_go_on()
    await theirs.send(LeaseAsked(number=1))
    async with asyncio.timeout(PATIENCE_S):
        assert await theirs.receive() == Resume()
        assert await theirs.receive() == LeaseGranted(number=1)
    for message in (Pages(address=100, data=b""), Resumed(), Pages(address=101, data=b"")):
        await theirs.send(message)
    assert (await conversation.answer(Pages, PATIENCE_S)).address == 101
    theirs.close()
    await talk
    ours.close()


async def test_patience_ends_also_for_what_is_being_waited_for(shim: HomeState) -> None:
    ours, theirs = [Link(Connection(*await asyncio.open_connection(sock=end)), HELLO) for end in socket.socketpair()]
    conversation = Dispatcher(shim, Session(2, ours, is_local=False, has_file_server=False))
    conversation.patience_s = 0.1
    talk = asyncio.create_task(conversation.run())
    await asyncio.sleep(0)
    conversation.patience_s = None
    await asyncio.sleep(0.2)
    assert not conversation.lost.is_set()
    conversation.patience_s = 0.05
    async with asyncio.timeout(PATIENCE_S):
        await talk
    assert conversation.why_lost == "no sign of life for 0.05 s"
    theirs.close()
    ours.close()
