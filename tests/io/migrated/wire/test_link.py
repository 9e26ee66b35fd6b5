"""A link over real TLS: order, backpressure, cancellation, the end, and a new connection."""

import asyncio
import contextlib
import os
import socket
import ssl
import tracemalloc
from collections.abc import AsyncIterator

import pytest

from migrated.core.compatibility import PROTOCOL
from migrated.mfs.protocol.invalidation_order import InvalidationOrder
from migrated.mfs.protocol.sequence import Order
from migrated.wire.connection import Connection, connected_pair, dial, serve
from migrated.wire.framing import pack
from migrated.wire.link import Link, LinkLost, has_expected_hello, peers_count
from migrated.wire.link_messages import Received
from migrated.wire.messages import BadMessage, Hello, Message, Pages, Resume
from omprotocol.certificates import Identity, client_context, node_name

IDENTITY = Identity.create(bytes(32), 1)
HELLO = Hello("", "", PROTOCOL)
Pair = tuple[Link, Link]


@pytest.fixture
async def links() -> AsyncIterator[Pair]:
    near, far = (Link(end, HELLO) for end in await connected_pair(IDENTITY, 1))
    yield near, far
    near.close()
    far.close()
    await asyncio.sleep(0)


async def turns(count: int = 50) -> None:
    for _ in range(count):
        await asyncio.sleep(0)


async def test_messages_of_any_size_arrive_before_the_end(links: Pair) -> None:
    near, far = links
    sizes = (0, 1, *range(16340, 16390), 3 << 20, 5)  # around the size of a TLS record, and above every buffer
    messages = [Pages(size, os.urandom(size)) for size in sizes]
    for message in messages:
        near.post(message)
    finishing = asyncio.create_task(near.finish(60))
    assert [await far.receive() for _ in messages] == messages
    with pytest.raises(LinkLost, match="the other side ended it"):
        await far.receive()
    await finishing


@pytest.mark.parametrize("is_home", [True, False])
async def test_a_closed_link_waits_for_writes_but_not_for_invalidations(is_home: bool) -> None:
    ours, theirs = await connected_pair(IDENTITY, 1)
    order = InvalidationOrder() if is_home else Order()
    order.begins(1)
    link = Link(ours, HELLO, order)
    waiting = asyncio.create_task(link.caught_up())
    ours.abort()
    theirs.abort()
    await turns()
    assert waiting.done() == is_home
    link.close()
    await waiting
    os.close(order.tell)
    order.close() if is_home else os.close(order.changed)


async def test_a_peer_that_does_not_receive_holds_the_sender_back(links: Pair) -> None:
    near, far = links
    sent = 0

    async def send_all() -> None:
        nonlocal sent
        for sent in range(100):
            await near.send(Pages(sent, bytes(100_000)))

    sending = asyncio.create_task(send_all())
    await turns(500)
    assert sent < 30
    assert [await far.receive() for _ in range(100)] == [Pages(number, bytes(100_000)) for number in range(100)]
    await sending


async def test_a_sender_that_never_has_to_wait_still_forgets_what_is_acknowledged(links: Pair) -> None:
    """The peer reads between two messages, as one on another processor can.  The kernel then takes each at once."""
    near, far = links
    acknowledgements = asyncio.create_task(near.receive())
    await turns()
    tracemalloc.start()
    try:
        for number in range(1000):
            await near.send(Pages(number, bytes(30_000)))
            with contextlib.suppress(BlockingIOError), far._connection.socket.dup() as end:
                far._connection.buffer_updated(end.recv_into(far._connection.get_buffer(-1)))
            far._consume(far._connection, lambda _: True)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
        acknowledgements.cancel()
    assert far.received == 1000
    assert peak_bytes < 4 << 20


async def test_handling_stops_at_a_message_for_the_caller_and_at_an_error(links: Pair) -> None:
    near, far = links
    handled: list[int] = []

    def handle(message: Message) -> bool:
        if isinstance(message, Pages):
            handled.append(6 // message.address)
        return isinstance(message, Pages)

    for message in (Pages(1, b""), Resume(), Pages(2, b""), Pages(0, b""), Pages(3, b""), Resume()):
        near.post(message)
    assert (await far.receive(handle), handled) == (Resume(), [6])
    with pytest.raises(ZeroDivisionError):
        await far.receive(handle)
    assert handled == [6, 3]
    assert (await far.receive(handle), handled) == (Resume(), [6, 3, 2])


@pytest.mark.parametrize("delay", range(4))
async def test_a_cancelled_receive_loses_nothing(links: Pair, delay: int) -> None:
    near, far = links
    receiving = asyncio.create_task(far.receive())
    await turns()
    near.post(Pages(1, b"first"))
    await turns(delay)
    receiving.cancel()
    await asyncio.wait([receiving])
    near.post(Resume())
    assert (await far.receive() if receiving.cancelled() else receiving.result()) == Pages(1, b"first")
    assert await far.receive() == Resume()


async def test_a_new_connection_repeats_nothing_and_loses_nothing(links: Pair) -> None:
    near, far = links
    for link in links:
        link.survive_outages(lambda: asyncio.sleep(60, "given up"))
    messages = [Pages(number, os.urandom(50_000)) for number in range(40)]
    for message in messages:
        near.post(message)
    got = [await far.receive() for _ in range(13)]
    far.interrupt()
    client, server = await connected_pair(IDENTITY, 1)
    client.write(pack(Received(far.received)))
    near.resume(server, await peers_count(server))
    far.resume(client, await peers_count(client))
    near.post(Resume())
    assert got + [await far.receive() for _ in range(28)] == [*messages, Resume()]


@pytest.mark.parametrize("head", [b"\xff\xff\xff\xff", bytes(4)])
async def test_an_impossible_length_is_refused(head: bytes) -> None:
    near, far = await connected_pair(IDENTITY, 1)
    near.write(head + pack(Resume()))
    with pytest.raises(BadMessage):
        await Link(far, HELLO).receive()
    near.abort()
    far.abort()
    await turns()


@pytest.fixture
async def listening() -> AsyncIterator[tuple[int, asyncio.Queue[bool]]]:
    """The port of a server, and whether it admitted each of its clients."""
    admitted: asyncio.Queue[bool] = asyncio.Queue()

    async def accepted(connection: Connection) -> None:
        admitted.put_nowait(await has_expected_hello(connection, 1, HELLO))
        connection.abort()

    listener = socket.create_server(("127.0.0.1", 0))
    server = await serve(listener, IDENTITY, accepted)
    yield listener.getsockname()[1], admitted
    server.close()
    await turns()


async def test_only_the_expected_node_of_the_cluster_is_admitted(listening: tuple[int, asyncio.Queue[bool]]) -> None:
    port, admitted = listening
    for identity, node in ((Identity.create(b"x" * 32, 1), 1), (IDENTITY, 2)):
        with pytest.raises(ssl.SSLCertVerificationError):
            await dial("127.0.0.1", port, identity, node)
        assert not await admitted.get()
    for home in (2, 1):
        connection = await dial("127.0.0.1", port, Identity.create(bytes(32), home), 1)
        connection.write(pack(HELLO))
        assert await admitted.get() == (home == 1)
        connection.abort()


async def test_a_client_needs_a_certificate(listening: tuple[int, asyncio.Queue[bool]]) -> None:
    port, admitted = listening
    anonymous = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    anonymous.check_hostname, anonymous.verify_mode = False, ssl.CERT_NONE
    for context in (anonymous, client_context(IDENTITY)):
        _, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context, server_hostname=node_name(1))
        writer.write(pack(HELLO))
        assert await admitted.get() == (context is not anonymous)
        writer.transport.abort()
