"""A guest that watches files by inotify hears of what home does: a process tells it (see migrated.resources.inotify.replay).

There is one as soon as something of the guest has an inotify object, and then until the guest ends.  A new watch is
held up until home has one like it.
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
from migrated.relay.emulated_syscalls import ToldCalls, read_path
from migrated.resources.inotify.replay import Teller
from omprotocol.timeouts import scaled

_SEARCH_S = 1.0
_LOOK_S, _SOON_S = 0.1, 0.01
_PATIENCE_S = scaled(2.0)
_GUEST_GONE = (errno.ENOTCONN, errno.ECONNABORTED, errno.ENOENT)
Family = Callable[[], list[int]]
"""PIDs on this machine of everything that belongs to the guest."""


class GuestWatches(ToldCalls):
    """For one guest whose files are home's; it takes inotify_add_watch(2)."""

    def __init__(self) -> None:
        super().__init__()
        self._ours, self._tellers = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
        self._is_needed = asyncio.Event()
        self._teller: Child | None = None

    async def run(self, root_of: int, family: Family) -> None:
        """Wait until somebody watches something, and start the teller.  `root_of`: a process with the guest's root."""
        while not (self._is_needed.is_set() or _watchers(family)):  # who has seccomp filters of its own is not heard
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._is_needed.wait(), _SEARCH_S)
        end = self._tellers
        self._teller = fork_child("teller", {end.fileno()}, lambda: _tell(root_of, family, end))

    def take(self, listener: int, call: InterceptedCall) -> None:
        """See that it is answered."""
        self._is_needed.set()
        super().take(listener, call)

    async def catch_up(self) -> None:
        """The guest stands still, and is about to leave: let home know how much it has read."""
        if self._teller is not None:
            with contextlib.suppress(OSError):  # the teller has ended, and so have home's files
                await asyncio.to_thread(self._ask)

    def close(self) -> None:
        """End the teller, which must not be waiting for home.  Idempotent."""
        if self._teller is not None:
            self._teller.kill()
            self._teller = None
        self._ours.close()
        self._tellers.close()

    def _result(self, call: InterceptedCall) -> None:
        with contextlib.suppress(OSError, ValueError), contextlib.ExitStack() as held:
            path = os.path.join(os.readlink(b"/proc/%d/cwd" % call.tid), read_path(call, call.words[1]))
            held.callback(os.close, root := os.open(f"/proc/{call.tid}/root", os.O_PATH))
            held.callback(os.close, watched := syscalls.open_in_root(root, path, os.O_PATH | os.O_CLOEXEC))
            self._ask(watched)

    def _ask(self, *watched: int) -> None:
        asking, asked = socket.socketpair()
        with asking:
            with asked:
                socket.send_fds(self._ours, [b"w"], [asked.fileno(), *watched])
            readable([asking], _PATIENCE_S)


def _tell(root_of: int, family: Family, questions: socket.socket) -> int:
    try:
        os.chdir(f"/proc/{root_of}/root")
        teller = Teller()
        while True:
            watchers = _watchers(family)
            teller.follow({mark for pid, number in watchers for mark in read_marks(pid, number)})
            search_again_s = time.monotonic() + _SEARCH_S
            while time.monotonic() < search_again_s:
                has_told = teller.tell(_unread_bytes(watchers))
                if readable([questions], _SOON_S if has_told else _LOOK_S):
                    _answer(teller, questions, watchers)
    except OSError as error:
        if error.errno not in _GUEST_GONE:
            raise
        return 0


def _answer(teller: Teller, questions: socket.socket, watchers: list[tuple[int, int]]) -> None:
    """The answer is that the first descriptor of the question is closed."""
    fds = socket.recv_fds(questions, 1, 2)[1]
    try:
        for watched in fds[1:]:
            teller.expect(watched)
        for _ in range(0 if fds[1:] else 2):  # home forgets what it had the time before
            teller.tell(_unread_bytes(watchers))
    finally:
        for fd in reversed(fds):
            os.close(fd)


def _unread_bytes(watchers: list[tuple[int, int]]) -> int:
    """Of the object that has most."""
    most = 0
    for pid, number in watchers:
        with contextlib.suppress(OSError), contextlib.ExitStack() as held:  # it is closed: nobody will read it
            held.callback(os.close, fd := syscalls.copy_descriptor(pid, number))
            most = max(most, waiting_bytes(fd))
    return most


def _watchers(family: Family) -> list[tuple[int, int]]:
    return [(pid, number) for pid in family() for number in inotify_descriptors(pid)]
