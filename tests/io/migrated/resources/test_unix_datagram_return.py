"""Datagrams that a returning process has not read are requeued before newer ones."""

from __future__ import annotations

import os
import socket
from pathlib import Path

import pytest

from migrated.relay.home_end import NEW_SOCKET, HomeRelay
from migrated.relay.packet_framing import framed
from migrated.resources.unix import datagram_return
from migrated.resources.unix.datagram_return import fits, put_back

pytestmark = pytest.mark.root
ABSTRACT = b"\0waiting-%d" % os.getpid()


def packet(sender: bytes, data: bytes) -> bytes:
    return framed(bytes([len(sender)]) + sender + data)


@pytest.fixture(params=["path", "abstract"])
def server(request: pytest.FixtureRequest, tmp_path: Path) -> socket.socket:
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
    sock.bind(str(tmp_path / "server") if request.param == "path" else ABSTRACT + b"-server")
    return sock


def heard(sock: socket.socket) -> list[tuple[bytes, str | bytes | None]]:
    found = []
    try:
        while True:
            found.append(sock.recvfrom(100))
    except BlockingIOError:
        return found


def test_all_come_in_order_with_their_senders(server: socket.socket, tmp_path: Path) -> None:
    """One sender still has its abstract name, one is gone, and one sends during the requeueing."""
    client = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    client.bind(ABSTRACT)
    relay = HomeRelay(7, NEW_SOCKET, os.dup(server.fileno()), front=packet(b"c", b"3"))
    unread = packet(b"a/b", b"1") + packet(ABSTRACT, b"") + packet(b"", b"2")
    client.sendto(b"4", server.getsockname())
    assert fits(relay, unread)
    send, is_told = datagram_return._send, False

    def interrupted(data: bytes, *more: object) -> None:
        nonlocal is_told
        if not is_told:
            is_told = True
            client.sendto(b"5", server.getsockname())
        send(data, *more)  # type: ignore[arg-type]

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(datagram_return, "_send", interrupted)
        assert put_back([relay], {7: unread}, tmp_path / "names")
    assert heard(server) == [
        (b"1", "a/b"),
        (b"", ABSTRACT),
        (b"2", None),
        (b"3", "c"),
        (b"4", ABSTRACT),
        (b"5", ABSTRACT),
    ]
    assert (relay.front, os.path.exists(tmp_path / "names")) == (b"", False)
    for sock in (relay, client, server):
        sock.close()


def test_datagrams_that_do_not_fit_stay_in_the_relay(server: socket.socket, tmp_path: Path) -> None:
    most = int(Path("/proc/sys/net/unix/max_dgram_qlen").read_text())
    relay = HomeRelay(7, NEW_SOCKET, os.dup(server.fileno()), front=packet(b"", b"front"))
    unread = b"".join(packet(b"", b"%d" % number) for number in range(most + 5))
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as client:
        client.sendto(b"waits", server.getsockname())
    assert not fits(relay, unread)
    other = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    other.bind("")
    first = HomeRelay(6, NEW_SOCKET, os.dup(other.fileno()), front=packet(b"", b"front"))
    assert not put_back([first, relay], {6: packet(b"", b"unread"), 7: unread}, tmp_path / "names")
    assert relay.front == packet(b"", b"front") + packet(b"", b"waits")
    assert first.front == packet(b"", b"front")
    assert heard(server) == []
    for sock in (first, relay, other, server):
        sock.close()


def test_descriptors_stay_where_they_are(server: socket.socket) -> None:
    relay = HomeRelay(7, NEW_SOCKET, os.dup(server.fileno()))
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as client:
        client.connect(server.getsockname())
        client.send(b"")
        socket.send_fds(client, [b"passed"], [client.fileno()])
    assert fits(relay, b"")
    assert not fits(relay, packet(b"", b"unread"))
    assert server.recv(10) == b""
    data, passed, _, _ = socket.recv_fds(server, 10, 1)
    assert (data, len(passed)) == (b"passed", 1)
    os.close(passed[0])
    relay.close()
    server.close()
