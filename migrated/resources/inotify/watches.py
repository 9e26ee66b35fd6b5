"""Manages the helper process that replays home's inotify events for a guest (see replay.py).

The helper starts once the guest has an inotify instance, and runs until the guest ends.  inotify_add_watch(2) is
delayed until home has set the corresponding watch.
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
from migrated.linux.seccomp_notify import InterceptedCall
from migrated.probe.inotify_marks import inotify_descriptors, read_marks
from migrated.relay.emulated_syscalls import EmulatedSyscalls, read_path
from migrated.resources.inotify.replay import EventReplayer
from omprotocol.timeouts import scaled

_SEARCH_S = 1.0
_POLL_S, _SOON_S = 0.1, 0.01
_REPLY_TIMEOUT_S = scaled(2.0)
_GUEST_GONE = (errno.ENOTCONN, errno.ECONNABORTED, errno.ENOENT)
TreePids = Callable[[], list[int]]
"""Returns the PIDs, on this machine, of all processes of the guest."""


class GuestWatches(EmulatedSyscalls):
    """Handles inotify_add_watch(2) for one guest that uses MFS."""

    def __init__(self) -> None:
        super().__init__()
        self._ours, self._replayer_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
        self._is_needed = asyncio.Event()
        self._replayer: Child | None = None

    async def run(self, root_of: int, family: TreePids) -> None:
        """Wait until the guest uses inotify, then start the replayer.  `root_of` is a process with the guest's root."""
        # Poll too: calls of a process with its own seccomp filters are not intercepted.
        while not (self._is_needed.is_set() or _watchers(family)):
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._is_needed.wait(), _SEARCH_S)
        end = self._replayer_end
        self._replayer = fork_child("teller", {end.fileno()}, lambda: _replayer_main(root_of, family, end))

    def take(self, listener: int, call: InterceptedCall) -> None:
        """Start the replayer if necessary, and let the call proceed once home has the watch."""
        self._is_needed.set()
        super().take(listener, call)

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

    def _result(self, call: InterceptedCall) -> None:
        with contextlib.suppress(OSError, ValueError), contextlib.ExitStack() as held:
            path = os.path.join(os.readlink(b"/proc/%d/cwd" % call.tid), read_path(call, call.words[1]))
            held.callback(os.close, root := os.open(f"/proc/{call.tid}/root", os.O_PATH))
            held.callback(os.close, watched := syscalls.open_in_root(root, path, os.O_PATH | os.O_CLOEXEC))
            self._request(watched)

    def _request(self, *watched: int) -> None:
        asking, asked = socket.socketpair()
        with asking:
            with asked:
                socket.send_fds(self._ours, [b"w"], [asked.fileno(), *watched])
            readable([asking], _REPLY_TIMEOUT_S)


def _replayer_main(root_of: int, family: TreePids, requests: socket.socket) -> int:
    try:
        os.chdir(f"/proc/{root_of}/root")
        replayer = EventReplayer()
        while True:
            watchers = _watchers(family)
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
    """Serve one request of the shim.  Closing the request's first descriptor signals completion."""
    fds = socket.recv_fds(requests, 1, 2)[1]
    try:
        for watched in fds[1:]:
            replayer.expect(watched)
        for _ in range(0 if fds[1:] else 2):  # each fetch acknowledges the previous batch
            replayer.replay(_unread_bytes(watchers))
    finally:
        for fd in reversed(fds):
            os.close(fd)


def _unread_bytes(watchers: list[tuple[int, int]]) -> int:
    """The size of the longest event queue among these inotify instances."""
    most = 0
    for pid, number in watchers:
        with contextlib.suppress(OSError), contextlib.ExitStack() as held:  # closed meanwhile
            held.callback(os.close, fd := syscalls.copy_descriptor(pid, number))
            most = max(most, waiting_bytes(fd))
    return most


def _watchers(family: TreePids) -> list[tuple[int, int]]:
    return [(pid, number) for pid in family() for number in inotify_descriptors(pid)]
