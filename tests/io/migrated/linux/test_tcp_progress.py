"""The kernel's counters tell a slow network from a slow reader."""

import contextlib
import socket
from collections.abc import Iterator

import pytest

from migrated.linux.tcp_info import progress_of
from omlab.node import wait_for

SO_MAX_PACING_RATE = 47


@pytest.fixture
def writer() -> Iterator[socket.socket]:
    """Its peer never reads."""
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_connection(listener.getsockname()) as opened:
        opened.setblocking(False)
        yield opened


def fill(writer: socket.socket) -> None:
    with contextlib.suppress(BlockingIOError):
        while True:
            writer.send(bytes(1 << 16))


def test_data_that_waits_for_its_reader_is_no_backlog(writer: socket.socket) -> None:
    fill(writer)
    wait_for(lambda: progress_of(writer).backlog_bytes < 16 << 10, "the end of the backlog", 30)
    assert progress_of(writer).delivered_bytes > 1 << 14


def test_data_that_waits_for_the_network_is_a_backlog(writer: socket.socket) -> None:
    writer.setsockopt(socket.SOL_SOCKET, SO_MAX_PACING_RATE, 10)
    writer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    while not progress_of(writer).backlog_bytes >= 16 << 10:  # the first ten segments are not paced
        writer.send(bytes(1000))
    wait_for(lambda: progress_of(writer).busy_s > 0.1, "the time to count", 30)
    assert progress_of(writer).backlog_bytes >= 16 << 10
