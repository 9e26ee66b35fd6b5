"""The expected connection gets through, however many strangers have connected before it."""

import asyncio
import contextlib
import os
import socket
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from migrated.wire import connection, screened_listener, tls_streams
from migrated.wire.messages import Hello
from migrated.wire.screened_listener import BACKLOG, MAX_PENDING, MAX_PER_ADDRESS, ScreenedListener, crowding
from omprotocol.certificates import Identity

DEADLINE_S = 30.0
KEY = bytes(32)
Stray = Callable[..., socket.socket]


@pytest.fixture
def port() -> Iterator[ScreenedListener]:
    with ScreenedListener(socket.create_server(("127.0.0.1", 0), backlog=BACKLOG).detach()) as listener:
        yield listener


@pytest.fixture
def connect(port: ScreenedListener) -> Iterator[Stray]:
    with contextlib.ExitStack() as opened:

        def connected(first_bytes: bytes, source: str = "127.0.0.1") -> socket.socket:
            made = opened.enter_context(socket.create_connection(port.getsockname(), DEADLINE_S, (source, 0)))
            made.sendall(first_bytes)
            return made

        yield connected


def test_few_strays_are_kept_and_those_that_hung_up_go_first(port: ScreenedListener, connect: Stray) -> None:
    before = len(os.listdir("/proc/self/fd"))
    wanted = connect(b"wan")
    for _ in range(3 * MAX_PENDING):
        connect(b"other").close()
    port.admit()
    assert len(os.listdir("/proc/self/fd")) <= before + 1 + MAX_PER_ADDRESS
    assert port.take(b"wanted".__eq__, 0.0) is None
    wanted.sendall(b"ted")
    with port.take(b"wanted".__eq__, DEADLINE_S) as taken:
        assert taken.recv(100) == b"wanted"


def test_the_wanted_one_is_found_in_the_middle_of_a_long_queue(port: ScreenedListener, connect: Stray) -> None:
    for first_bytes in (b"", b"wanted", *[b""] * (MAX_PENDING + 10)):
        connect(first_bytes)
    with port.take(b"wanted".__eq__, DEADLINE_S) as taken:
        assert taken.recv(100) == b"wanted"


def test_one_address_cannot_displace_another(port: ScreenedListener, connect: Stray) -> None:
    connect(b"wanted", "127.0.0.2")
    strays = [connect(b"") for _ in range(MAX_PENDING + 10)]
    port.admit()
    assert {stray.recv(1) for stray in strays[:-MAX_PER_ADDRESS]} == {b""}
    with port.take(b"wanted".__eq__, DEADLINE_S) as taken:
        assert taken.recv(100) == b"wanted"


def test_many_addresses_share_one_limit() -> None:
    pending = {number: f"10.0.0.{number % 200}" for number in range(MAX_PENDING - 1)}
    assert crowding(pending, "10.0.1.1") == []
    assert crowding(pending | {-1: "10.0.1.1"}, "10.0.1.2") == [*pending, -1]


def test_an_overdue_stray_is_closed(port: ScreenedListener, connect: Stray, monkeypatch) -> None:
    monkeypatch.setattr(screened_listener, "PENDING_S", 0.0)
    stray = connect(b"")
    port.admit()
    port.admit()
    assert stray.recv(1) == b""


def test_a_tls_stream_does_not_wait_for_strays(port: ScreenedListener, connect: Stray, monkeypatch) -> None:
    monkeypatch.setattr(tls_streams, "CONNECT_TIMEOUT_S", 10 * DEADLINE_S)
    hello = Hello(migration_id="m", token="t")
    for first_bytes in (b"", b"\x16", b"\x16\x03\x01\x02\x00\x01", b"GET /"):
        connect(first_bytes)
    with ThreadPoolExecutor(1) as thread:
        answering = thread.submit(tls_streams.answer, port, Identity.create(KEY, 2), 1, hello, DEADLINE_S)
        with tls_streams.dial(*port.getsockname(), Identity.create(KEY, 1), 2, hello) as near:
            with answering.result(DEADLINE_S) as far:
                near.sendall(b"!")
                assert far.recv(1) == b"!"


async def test_the_control_port_drops_the_oldest_stranger(port: ScreenedListener, connect: Stray) -> None:
    peers: asyncio.Queue[int] = asyncio.Queue()

    async def accepted(one: connection.Connection) -> None:
        with contextlib.suppress(OSError):
            await one.established()
            peers.put_nowait(one.peer)
        one.abort()

    strays = [connect(b"") for _ in range(MAX_PER_ADDRESS)]
    port.admit()
    async with await connection.serve(port, Identity.create(KEY, 2), accepted), asyncio.timeout(DEADLINE_S):
        (await connection.dial(*port.getsockname(), Identity.create(KEY, 1), 2)).abort()
        assert await peers.get() == 1
        with contextlib.suppress(ConnectionResetError):
            assert await asyncio.to_thread(strays[0].recv, 1) == b""
        for stray in strays:
            stray.close()
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})
