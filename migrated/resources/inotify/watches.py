"""Manages the helper process that replays home's inotify events for a guest (see replay.py).

The helper starts once the guest has an inotify instance, and runs until the guest ends.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import socket
import time
from collections.abc import Callable

from migrated.linux import syscalls
from migrated.linux.fork_child import Child, fork_child
from migrated.linux.fs_syscalls import waiting_bytes
from migrated.linux.poll import readable
from migrated.linux.poll_budget import PollBudget
from migrated.probe.idle_watch import IdleWatch
from migrated.probe.inotify_marks import inotify_descriptors, read_marks
from migrated.resources.inotify.replay import EventReplayer
from omprotocol.timeouts import scaled

_SEARCH_S = 1.0
_POLL_S, _SOON_S = 0.1, 0.01
_REPLY_TIMEOUT_S = scaled(2.0)
_GUEST_GONE = (errno.ENOTCONN, errno.ECONNABORTED, errno.ENOENT)
TreePids = Callable[[], list[int]]
"""Returns the PIDs, on this machine, of all processes of the guest."""


class GuestWatches:
    """The replayer of one guest that uses MFS."""

    def __init__(self) -> None:
        self._ours, self._replayer_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
        self._replayer: Child | None = None

    async def run(self, root_of: int, pids: TreePids, idle: IdleWatch) -> None:
        """Wait until the guest uses inotify, then start the replayer.  `root_of` is a process with the guest's root."""
        budget = PollBudget()
        while not budget.look(lambda: _watchers(pids)):  # under a filter of its own, it can make one without a recall
            await idle.next_poll(max(_SEARCH_S, budget.pause_s))
        end = self._replayer_end
        self._replayer = fork_child("teller", {end.fileno()}, lambda: _replayer_main(root_of, pids, end))

    async def catch_up(self) -> None:
        """Tell home how many events the stopped guest has read, before it leaves."""
        if self._replayer is not None:
            with contextlib.suppress(OSError):  # the replayer has ended with the MFS mount
                await asyncio.to_thread(self._request)

    def close(self) -> None:
        """Kill the replayer, which must not be waiting for home.  Idempotent."""
        if self._replayer is not None:
            self._replayer.kill()
            self._replayer = None
        self._ours.close()
        self._replayer_end.close()

    def _request(self) -> None:
        asking, asked = socket.socketpair()
        with asking:
            with asked:
                socket.send_fds(self._ours, [b"w"], [asked.fileno()])
            readable([asking], _REPLY_TIMEOUT_S)


def _replayer_main(root_of: int, pids: TreePids, requests: socket.socket) -> int:
    try:
        os.chdir(f"/proc/{root_of}/root")
        replayer = EventReplayer()
        while True:
            watchers = _watchers(pids)
            replayer.follow({mark for pid, number in watchers for mark in read_marks(pid, number)})
            search_again_s = time.monotonic() + _SEARCH_S
            while time.monotonic() < search_again_s:
                has_replayed = replayer.replay(_unread_bytes(watchers))
                if readable([requests], _SOON_S if has_replayed else _POLL_S):
                    _serve_request(replayer, requests, watchers)
    except OSError as error:
        if error.errno not in _GUEST_GONE:
            raise
        return 0


def _serve_request(replayer: EventReplayer, requests: socket.socket, watchers: list[tuple[int, int]]) -> None:
    """Serve one request of the shim.  Closing the request's descriptor signals completion."""
    fds = socket.recv_fds(requests, 1, 1)[1]
    try:
        for _ in range(2):  # each fetch acknowledges the previous batch
            replayer.replay(_unread_bytes(watchers))
    finally:
        for fd in fds:
            os.close(fd)


def _unread_bytes(watchers: list[tuple[int, int]]) -> int:
    """The size of the longest event queue among these inotify instances."""
    most = 0
    for pid, number in watchers:
        with contextlib.suppress(OSError), contextlib.ExitStack() as held:  # closed meanwhile
            held.callback(os.close, fd := syscalls.copy_descriptor(pid, number))
            most = max(most, waiting_bytes(fd))
    return most


def _watchers(pids: TreePids) -> list[tuple[int, int]]:
    return [(pid, number) for pid in pids() for number in inotify_descriptors(pid)]
