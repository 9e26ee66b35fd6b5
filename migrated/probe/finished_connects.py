"""Threads in connect(2) whose connection has been made, or refused, since they were stopped: to begin again would fail
in another way (EISCONN).
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterable, Iterator
from typing import Final

from migrated.probe.socket_state import CLOSED, CONNECTING, copy_socket, tcp_state
from migrated.probe.status import read_syscall
from migrated.probe.timed_waits import own_number

CONNECT: Final = 42


def made_connections(pids: Iterable[int]) -> list[int]:
    """Those of these stopped processes whose connection was made, as they count themselves."""
    return [own_number(task) for pid in pids for task, state in _connecting(pid) if state not in (CONNECTING, CLOSED)]


def is_refused(pid: int) -> bool:
    """Whether a thread of this stopped process is about to hear that it is not connected, or has just begun."""
    return any(state == CLOSED for _, state in _connecting(pid))


def _connecting(pid: int) -> Iterator[tuple[str, int]]:
    """The threads in connect(2), by their directories, and the states of their TCP sockets."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        for task in os.scandir(f"/proc/{pid}/task"):
            call = read_syscall(f"{pid}/task/{task.name}")
            if call.number == CONNECT:
                with contextlib.suppress(OSError), copy_socket(pid, call.arguments[0]) as sock:
                    yield task.path, tcp_state(sock)
