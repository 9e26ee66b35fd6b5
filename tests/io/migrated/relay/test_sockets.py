"""The two ends of a relay that carries a unix socket, joined without a network between them."""

import array
import asyncio
import os
import socket
from collections.abc import Callable

import pytest

from migrated.relay.messages import Broken, Closed, Data, EndOfInput, Taken
from migrated.relay.socket_ends import SocketSink, SocketSource, unread_in
from migrated.wire.messages import Message

KINDS = [socket.SOCK_STREAM, socket.SOCK_SEQPACKET]
TIMEOUT_S = 60.0


class Relay:
    """A relay from `said`, which the test writes, to `heard`.  `told`: all messages but Data and Taken."""

    def __init__(self, kind: int, is_gone: Callable[[], bool] = lambda: False) -> None:
        self.said, source = socket.socketpair(socket.AF_UNIX, kind)
        self.kept, self.heard = socket.socketpair(
            socket.AF_UNIX, kind
        )  # a source for the other direction would hold it
        self.heard.settimeout(TIMEOUT_S)
        self.told: list[Message] = []
        self.changed = asyncio.Event()
        self.sink = SocketSink(1, self.kept.dup(), self._take, is_gone, (os.getpid(), 77, 78))
        self.source = SocketSource(1, source, self._take, is_gone)

    def _take(self, message: Message) -> None:
        match message:
            case Data(data=data):
                self.sink.data(data)
            case Taken(count=count):
                self.source.taken(count)
            case _:
                self.told.append(message)
                self.changed.set()

    async def tells(self) -> list[Message]:
        async with asyncio.timeout(TIMEOUT_S):
            await self.changed.wait()
        return self.told

    def close(self) -> None:
        for end in (self.source, self.sink, self.said, self.heard, self.kept):
            end.close()


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.root
async def test_what_is_sent_arrives_as_it_was_sent(kind: int) -> None:
    relay = Relay(kind)
    for sent in (b"one", b"x" * 100000, b"three"):
        await asyncio.to_thread(relay.said.sendall, sent)
        heard = b""
        while len(heard) < len(sent):
            heard += await asyncio.to_thread(relay.heard.recv, 200000)
        assert heard == sent
    relay.close()


async def test_a_shutdown_is_relayed_in_one_direction_only() -> None:
    relay = Relay(socket.SOCK_STREAM)
    relay.said.shutdown(socket.SHUT_WR)
    assert await relay.tells() == [EndOfInput(relay=1)]
    relay.sink.end()
    assert await asyncio.to_thread(relay.heard.recv, 1) == b""
    assert relay.heard.send(b"x") == 1
    relay.close()


async def test_a_close_is_distinguished_from_a_shutdown() -> None:
    relay = Relay(socket.SOCK_STREAM)
    relay.said.close()
    assert await relay.tells() == [EndOfInput(relay=1), Broken(relay=1)]
    relay.close()
    relay = Relay(socket.SOCK_STREAM, is_gone=lambda: True)
    relay.said.close()
    assert await relay.tells() == [Closed(relay=1)]
    relay.close()


@pytest.mark.parametrize("kind", KINDS)
async def test_a_passed_descriptor_ends_the_connection_and_is_closed(kind: int) -> None:
    relay = Relay(kind)
    inner, outer = socket.socketpair()
    with inner, outer:
        rights = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", [inner.fileno()]))]
        relay.said.sendmsg([b"x"], rights)
        inner.close()
        assert EndOfInput(relay=1) in await relay.tells()
        assert await asyncio.to_thread(outer.recv, 1) == b""
        with pytest.raises(OSError, match=r"Broken pipe|refused|not connected"):
            relay.said.send(b"x")
    relay.close()


@pytest.mark.parametrize("kind", KINDS)
def test_what_is_unread_stays_where_it_is(kind: int) -> None:
    left, right = socket.socketpair(socket.AF_UNIX, kind)
    with left, right:
        left.send(b"one")
        left.send(b"two")
        assert unread_in(right) == unread_in(right) != b""
        assert right.recv(3) == b"one"
        assert right.recv(3) == b"two"
