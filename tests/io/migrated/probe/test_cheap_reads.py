"""The cheap checks that are polled several times a second while a process is away miss nothing."""

import asyncio
import os
import socket
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

from migrated.resources.inet.sockstat import SocketCounts
from omprotocol.rhythm import BEAT_S, next_beat, next_beat_s


def in_a_network_of_its_own(work: Callable[[], None]) -> None:
    """Run `work` in a temporary thread that has its own network namespace."""
    with ThreadPoolExecutor(1) as alone:
        alone.submit(os.unshare, os.CLONE_NEWNET).result()
        alone.submit(work).result()


@pytest.mark.root
@pytest.mark.parametrize("family", [socket.AF_INET, socket.AF_INET6])
def test_socket_counts_show_whether_a_namespace_has_a_socket_with_a_port(family: socket.AddressFamily) -> None:
    def look() -> None:
        counts = SocketCounts()
        assert not counts.any_in_use
        with socket.socket(family, socket.SOCK_STREAM) as listener:
            listener.bind(("", 0))
            assert not counts.any_in_use
            listener.listen()
            assert counts.any_in_use
        assert not counts.any_in_use
        with socket.socket(family, socket.SOCK_DGRAM) as receiver:
            receiver.bind(("", 0))
            assert counts.any_in_use
        counts.close()

    in_a_network_of_its_own(look)


def test_all_pollers_wake_at_the_same_tick() -> None:
    first_s = next_beat_s(10.0)
    assert 10.0 < first_s <= 10.0 + BEAT_S + 1e-9
    assert {next_beat_s(first_s + late_s / 100) for late_s in range(1, 20)} == {next_beat_s(first_s + 0.01)}
    assert next_beat_s(first_s + 0.01) == pytest.approx(first_s + BEAT_S)
    slow_s = next_beat_s(10.0, 1.0)
    assert any(slow_s == pytest.approx(first_s + beats * BEAT_S) for beats in range(5))


def test_waiting_for_the_next_tick_returns() -> None:
    async def wait() -> float:
        loop = asyncio.get_running_loop()
        due_s = next_beat_s(loop.time())
        await next_beat()
        return loop.time() - due_s

    assert asyncio.run(wait()) >= 0
