"""What a client without a session can do with the port: one request, within a deadline, among few like it."""

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator, Awaitable, Callable

import pytest
from aiohttp import web

from openmosixview import listening

Connect = Callable[..., Awaitable[tuple[asyncio.StreamReader, asyncio.StreamWriter]]]
STRANGER = b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n"
OWNER = b"GET / HTTP/1.1\r\nHost: localhost\r\nCookie: session=1\r\n\r\n"


@pytest.fixture
async def connect(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Connect]:
    async def hello(_request: web.Request) -> web.Response:
        return web.Response(text="hello")

    async def opened(source: str = "127.0.0.1") -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        reader, writer = await asyncio.open_connection(*address, family=socket.AF_INET, local_addr=(source, 0))
        clients.callback(lambda: writer.transport.abort())  # keeps the writer, whose finalizer would close the socket
        return reader, writer

    monkeypatch.setattr(listening, "REQUEST_S", 3600.0)
    app = web.Application()
    app.router.add_get("/", hello)
    with listening.listen("127.0.0.1", [0]) as listener:
        address = listener.getsockname()
        async with listening.serving(app, listener, None, 0.1, lambda request: "session" in request.cookies):
            with contextlib.ExitStack() as clients:
                yield opened


async def is_answered(client: tuple[asyncio.StreamReader, asyncio.StreamWriter], request: bytes) -> bool:
    client[1].write(request)
    return b" 200 OK" in await client[0].readuntil(b"hello")


async def test_a_stranger_has_a_deadline_and_a_session_has_none(
    connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    owner = await connect()
    assert await is_answered(owner, OWNER)
    monkeypatch.setattr(listening, "REQUEST_S", 0.01)
    silent, _writer = await connect()
    assert await silent.read() == b""
    assert await is_answered(owner, OWNER)


async def test_a_stranger_gets_one_request(connect: Connect) -> None:
    client = await connect()
    assert await is_answered(client, STRANGER)
    assert await client[0].read() == b""


async def test_silent_connections_displace_only_their_like(connect: Connect) -> None:
    owner, neighbour = await connect(), await connect("127.0.0.2")
    assert await is_answered(owner, OWNER)
    silent = [await connect() for _ in range(listening.STRANGERS_PER_ADDRESS + 2)]
    assert [await reader.read() for reader, _writer in silent[:2]] == [b"", b""]
    for client in (silent[2], owner, neighbour):
        assert await is_answered(client, OWNER)
    assert await is_answered(await connect(), OWNER)


async def test_strangers_of_all_addresses_are_limited(connect: Connect, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listening, "STRANGERS_IN_ALL", 3)
    first, second, *_rest = [await connect(f"127.0.0.{host}") for host in range(1, 5)]
    assert await first[0].read() == b""
    assert await is_answered(second, STRANGER)


async def test_bad_http_gets_400_and_no_traceback(connect: Connect, caplog: pytest.LogCaptureFixture) -> None:
    reader, writer = await connect()
    writer.write(b"GET / HTTP/1.1\r\nno header\r\n\r\n")
    assert b" 400 " in await reader.read()
    assert caplog.records == []
