"""Options that a program has set are copied from one socket to another."""

import socket
import struct

import pytest

from migrated.linux.socket_options import read_options, set_options


@pytest.mark.parametrize("family", [socket.AF_INET, socket.AF_INET6])
@pytest.mark.parametrize("kind", [socket.SOCK_STREAM, socket.SOCK_DGRAM])
def test_options_are_copied(family: int, kind: int) -> None:
    with socket.socket(family, kind) as one, socket.socket(family, kind) as other:
        one.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        one.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 5))
        one.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("ll", 3, 0))
        if kind == socket.SOCK_STREAM:
            one.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 77)
        assert read_options(other) != read_options(one)
        set_options(other, read_options(one))
        assert read_options(other) == read_options(one)
