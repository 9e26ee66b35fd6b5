"""Finds threads that were stopped in connect(2) and whose connection has since been established or refused.

Restarting such a call would give a different result, such as EISCONN.
"""

import contextlib
import os
from collections.abc import Iterable, Iterator
from typing import Final

from migrated.probe.sockets.state import CLOSED, CONNECTING, copy_socket, tcp_state
from migrated.probe.status import read_syscall
from migrated.probe.timed_waits import innermost_tid

CONNECT: Final = 42


def connected_threads(pids: Iterable[int]) -> list[int]:
    """The threads of these stopped processes whose connection is established, by id in their own PID namespace."""
    return [
        innermost_tid(task) for pid in pids for task, state in _connecting(pid) if state not in (CONNECTING, CLOSED)
    ]


def is_refused(pid: int) -> bool:
    """Whether a thread of this stopped process is in connect(2) on a closed socket: refused, or not yet started."""
    return any(state == CLOSED for _, state in _connecting(pid))


def _connecting(pid: int) -> Iterator[tuple[str, int]]:
    """The /proc directory of each thread that is in connect(2), with the state of its TCP socket."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        for task in os.scandir(f"/proc/{pid}/task"):
            call = read_syscall(f"{pid}/task/{task.name}")
            if call.number == CONNECT:
                with contextlib.suppress(OSError), copy_socket(pid, call.arguments[0]) as sock:
                    yield task.path, tcp_state(sock)
