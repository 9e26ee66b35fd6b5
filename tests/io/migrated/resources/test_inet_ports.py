"""The ports that home chooses for a body, in a network namespace with only two ephemeral ports."""

import errno
import os
import select
import socket
import subprocess
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from migrated.core.ip_packets import TCP, UDP
from migrated.linux.credentials import Credentials
from migrated.resources.inet.user_sockets import free_port, start_connect

pytestmark = pytest.mark.root

ROOT = Credentials(0, 0)
EVEN, ODD = 40000, 40001
"""connect(2) prefers even ports, bind(2) odd ones."""


def with_two_ports(check: Callable[[], None]) -> None:
    def in_own_network() -> None:
        os.unshare(os.CLONE_NEWNET)
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True, timeout=30)
        Path("/proc/sys/net/ipv4/ip_local_port_range").write_text(f"{EVEN} {ODD}")
        check()

    with ThreadPoolExecutor(1) as thread:
        thread.submit(in_own_network).result()


@pytest.mark.parametrize(("protocol", "kind"), [(TCP, socket.SOCK_STREAM), (UDP, socket.SOCK_DGRAM)])
@pytest.mark.parametrize("is_6", [False, True])
def test_a_free_port_is_unused_and_not_reserved(protocol: int, kind: int, is_6: bool) -> None:
    def check() -> None:
        with socket.socket(type=kind) as one, socket.socket(type=kind) as other:
            one.bind(("127.0.0.1", ODD))
            assert free_port(ROOT, protocol, is_6=is_6) == EVEN
            other.bind(("127.0.0.1", EVEN))
            assert free_port(ROOT, protocol, is_6=False) == 0

    with_two_ports(check)


def test_a_client_whose_port_is_taken_does_not_connect_to_itself() -> None:
    def check() -> None:
        with socket.create_server(("127.0.0.1", 30000)) as other:
            with start_connect(ROOT, other.getsockname(), ("127.0.0.1", ODD)) as call:
                select.select([], [call], [], 20)
                assert call.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) == errno.ECONNREFUSED

    with_two_ports(check)


@pytest.mark.parametrize("holder", ["connection", "listener"])
def test_the_peer_sees_the_port_of_the_host_although_another_socket_has_it(holder: str) -> None:
    def check() -> None:
        with (
            socket.create_server(("127.0.0.1", 30000)) as peer,
            socket.create_server(("127.0.0.1", 30001)) as third,
            socket.create_server(("127.0.0.1", ODD))
            if holder == "listener"
            else socket.create_connection(third.getsockname()) as other,
            start_connect(Credentials(1000, 1000), other.getsockname(), peer.getsockname()),
        ):
            peer.settimeout(20)
            accepted, seen = peer.accept()
            accepted.close()
            assert seen == other.getsockname()

    with_two_ports(check)


def test_a_second_connection_between_the_same_ports_gets_another_port() -> None:
    def check() -> None:
        with (
            socket.create_server(("127.0.0.1", 30000)) as peer,
            socket.create_connection(peer.getsockname()) as first,
            start_connect(ROOT, first.getsockname(), peer.getsockname()) as second,
        ):
            assert {first.getsockname()[1], second.getsockname()[1]} == {EVEN, ODD}

    with_two_ports(check)
