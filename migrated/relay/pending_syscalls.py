"""Intercepted system calls that wait for their answer, each in its own task."""

import asyncio
import contextlib
import os
import socket
from collections.abc import Callable, Collection, Coroutine
from typing import Any

from migrated.linux.seccomp_notify import InterceptedCall
from migrated.probe.maps import read_status
from migrated.probe.sockets.state import copy_socket


class PendingSyscalls:
    """The unanswered calls of one group, for one guest.  Needs a running loop."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[None]] = set()

    @property
    def is_busy(self) -> bool:
        """Whether a call is still unanswered."""
        return bool(self._tasks)

    def abandon(self) -> None:
        """The guest has ended, but its shim goes on: end the tasks that wait for an answer."""
        for task in self._tasks:
            task.cancel()

    def _begin(self, listener: int, answering: Callable[[int], Coroutine[Any, Any, None]], name: str) -> None:
        """Start a task that runs `answering` with a duplicate of the seccomp descriptor `listener`.

        The original may be closed, and its number reused, while the task runs.
        """
        copy = os.dup(listener)
        task = asyncio.create_task(answering(copy), name=name)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        task.add_done_callback(lambda _: os.close(copy))


def socket_of_call(call: InterceptedCall, pids: Collection[int]) -> tuple[int, socket.socket] | None:
    """Return the caller's PID, and a copy of the socket that is the call's first argument.  Raises ProcessGone.

    Returns None if the call is going to fail, or if the caller is not in `pids`, which means that it is CRIU.
    """
    pid = int(read_status(call.tid)["Tgid"])
    with contextlib.suppress(OSError):
        if pid in pids:
            return pid, copy_socket(pid, call.integer(0))
    return None
