"""A guest that watches files by inotify hears of what home does: a process tells it (see migrated.mfs.teller).

There is one as soon as something of the guest has an inotify object, and then until the guest ends.  It tells what is
different from its last look, so a new watch is held up until it has had the first.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import time
from collections.abc import Callable

from migrated.jail import kernel
from migrated.jail.heard_calls import HeardCall
from migrated.mfs.teller import Teller
from migrated.readiness import readable
from migrated.shim.children import Child, fork_child
from migrated.shim.told_calls import ToldCalls, read_path
from migrated.survey.inotify_marks import inotify_descriptors, read_marks

_SEARCH_S = 1.0
_LOOK_S = 0.25
_FIRST_LOOK_S = 2.0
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
        is_arrival = True
        while not (self._is_needed.is_set() or _watchers(family)):  # who has seccomp filters of its own is not heard
            is_arrival = False
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._is_needed.wait(), _SEARCH_S)
        end = self._tellers
        self._teller = fork_child("teller", {end.fileno()}, lambda: _tell(root_of, family, end, is_arrival))

    def take(self, listener: int, call: HeardCall) -> None:
        """See that it is answered."""
        self._is_needed.set()
        super().take(listener, call)

    def close(self) -> None:
        """End the teller, which must not be waiting for home.  Idempotent."""
        if self._teller is not None:
            self._teller.kill()
            self._teller = None
        self._ours.close()
        self._tellers.close()

    def _result(self, call: HeardCall) -> None:
        with contextlib.suppress(OSError, ValueError), contextlib.ExitStack() as held:
            path = os.path.join(os.readlink(b"/proc/%d/cwd" % call.tid), read_path(call, call.words[1]))
            held.callback(os.close, root := os.open(f"/proc/{call.tid}/root", os.O_PATH))
            held.callback(os.close, watched := kernel.open_in_root(root, path, os.O_PATH | os.O_CLOEXEC))
            asking, asked = map(held.enter_context, socket.socketpair())
            socket.send_fds(self._ours, [b"w"], [watched, asked.fileno()])
            readable([asking], _FIRST_LOOK_S)


def _tell(root_of: int, family: Family, new_watches: socket.socket, is_arrival: bool) -> int:
    os.chdir(f"/proc/{root_of}/root")
    teller = Teller()
    while True:
        watchers = _watchers(family)
        search_again_s = time.monotonic() + _SEARCH_S
        while time.monotonic() < search_again_s:
            marks = {mark for pid, number in watchers for mark in read_marks(pid, number)}
            teller.look(marks, is_first=is_arrival)
            is_arrival = False
            look_again_s = time.monotonic() + _LOOK_S
            while (left_s := look_again_s - time.monotonic()) > 0 and readable([new_watches], left_s):
                _expect(teller, new_watches)


def _expect(teller: Teller, new_watches: socket.socket) -> None:
    fds = socket.recv_fds(new_watches, 1, 2)[1]
    with contextlib.suppress(OSError, ValueError):  # it cannot be watched, or we have no descriptors left
        watched, asked = fds
        try:
            teller.expect(os.dup(watched))
        finally:
            os.write(asked, b"!")
    for fd in fds:
        os.close(fd)


def _watchers(family: Family) -> list[tuple[int, int]]:
    return [(pid, number) for pid in family() for number in inotify_descriptors(pid)]
