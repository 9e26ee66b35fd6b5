"""The /mfs port hands over nodes only, and keeps few strangers, for a short time."""

import contextlib
import socket
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor

import pytest

from migrated.clusterfs.handshakes import PER_ADDRESS, FilesClient, Handshakes
from migrated.clusterfs.inode_numbers import GREETING, GREETING_MAGIC
from omprotocol.certificates import Identity, client_context, node_name, server_context

DEADLINE_S = 30.0
KEY = bytes(32)


class Port:
    """A port that serves until its first node, 1, has come."""

    def __init__(self, closing: contextlib.ExitStack, timeout_s: float) -> None:
        self._closing = closing
        self._listener = closing.enter_context(socket.create_server(("127.0.0.1", 0)))
        self.handshakes = handshakes = Handshakes(self._listener, server_context(Identity.create(KEY, 2)), timeout_s)
        closing.callback(lambda: [stream.close() for stream in handshakes._pending])
        self._first: Future[FilesClient] = closing.enter_context(ThreadPoolExecutor(1)).submit(next, iter(handshakes))

    def connect(self, source: str = "127.0.0.1") -> socket.socket:
        made = socket.create_connection(self._listener.getsockname(), DEADLINE_S, (source, 0))
        return self._closing.enter_context(made)

    def greet(self, plain: socket.socket, key: bytes = KEY) -> socket.socket:
        stream = client_context(Identity.create(key, 1)).wrap_socket(plain, server_hostname=node_name(2))
        self._closing.enter_context(stream).sendall(GREETING.pack(GREETING_MAGIC, 1) + b"first request")
        return stream

    def first_node(self) -> FilesClient:
        client = self._first.result(DEADLINE_S)
        self._closing.enter_context(client.stream).settimeout(DEADLINE_S)
        return client


@pytest.fixture
def closing() -> Iterator[contextlib.ExitStack]:
    with contextlib.ExitStack() as stack:
        yield stack


def test_strangers_displace_only_those_of_their_own_address(closing, caplog) -> None:
    port = Port(closing, 10 * DEADLINE_S)
    node = port.connect("127.0.0.2")
    strangers = [port.connect() for _ in range(PER_ADDRESS + 8)]
    try:
        assert [one.recv(1) for one in strangers[:8]] == [b""] * 8
        with pytest.raises(OSError):
            port.greet(port.connect("127.0.0.3"), b"another key".ljust(32))
    finally:
        port.greet(node)
    client = port.first_node()
    assert (client.node, client.address, client.greeting) == (1, "127.0.0.2", GREETING.pack(GREETING_MAGIC, 1))
    assert client.stream.recv(100) == b"first request"
    assert [record.msg for record in caplog.records] == ["mfs.refused"]


def test_a_stranger_that_stalls_is_closed(closing) -> None:
    port = Port(closing, 0.0)
    try:
        assert port.connect().recv(1) == b""
    finally:
        port.handshakes._timeout_s = DEADLINE_S
        port.greet(port.connect())
    assert port.first_node().node == 1
