"""Datagrams sent to a named socket keep their senders' names through a relay."""

from __future__ import annotations

import asyncio
import os
import socket
from pathlib import Path

import pytest

from migrated.relay.datagram_ends import AddressedSink, AddressedSource, address_of, name_if_addressed
from migrated.relay.messages import Closed, Data, Taken
from migrated.resources.unix.unreachable_names import UnreachableNames
from migrated.wire.messages import Message

pytestmark = pytest.mark.root
TIMEOUT_S = 60.0
NAMES = [b"client", b"/run/a/client", b"../b/../client", b"x" * 107]


def datagram_socket(timeout_s: float | None = TIMEOUT_S) -> socket.socket:
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    sock.settimeout(timeout_s)
    return sock


def test_a_name_is_unreachable_and_can_be_bound_again(tmp_path: Path) -> None:
    names = UnreachableNames(tmp_path / "names")
    before = os.getcwd()
    for name in (*NAMES, *NAMES, b"client/below", b"client"):
        with datagram_socket() as sock:
            names.bind(sock, name)
            assert os.fsencode(sock.getsockname()) == name == name_if_addressed(sock.fileno())
    names.close()
    assert (os.getcwd(), os.listdir(tmp_path)) == (before, [])


async def test_senders_keep_their_names(tmp_path: Path) -> None:
    """More datagrams than a socket can queue, so that the relay has to wait for the reader."""
    names = UnreachableNames(tmp_path / "names")
    told: list[Message] = []

    def take(message: Message) -> None:
        match message:
            case Data(data=data):
                sink.data(data)
            case Taken(count=count):
                source.taken(count)
            case _:
                told.append(message)

    def named(name: bytes) -> socket.socket:
        sock = datagram_socket(None)
        names.bind(sock, name)
        return sock

    with datagram_socket() as home, datagram_socket() as body, datagram_socket() as nameless, named(b"me") as client:
        home.bind(str(tmp_path / "server"))
        names.bind(body, b"server")
        sink = AddressedSink(
            1, datagram_socket(None), take, lambda: True, (os.getpid(), 77, 78), address_of(body), named
        )
        source = AddressedSource(1, home.dup(), take, lambda: False)
        for number in range(200):
            sender = nameless if number % 3 else client
            await asyncio.to_thread(sender.sendto, b"x" * number, str(tmp_path / "server"))
            if number >= 100:
                heard = await asyncio.to_thread(body.recvfrom, 1000)
                assert heard == (b"x" * (number - 100), None if (number - 100) % 3 else "me")
        assert not told
        body.close()
        async with asyncio.timeout(TIMEOUT_S):
            while not told:
                await asyncio.sleep(0.01)
        assert told == [Closed(relay=1)]
        sink.close()
        source.close()
    names.close()
