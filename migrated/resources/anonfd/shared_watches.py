"""Keeps at home a process whose epoll set watches an open file that a process outside its tree has too.

Such an entry outlives the process's own descriptor (epoll(7)).  On a host it would end with the relay's substitute, and
close(2) is not intercepted.  A terminal is exempt: the jail keeps its substitute open.
"""

import asyncio
import contextlib
import os
from collections.abc import Collection, Iterator
from functools import partial

from migrated.core.errors import ProcessGone
from migrated.core.reasons.staying import Why
from migrated.core.recall import Cause
from migrated.inplace.displaced_watches import displaced_numbers
from migrated.linux.procfs import fdinfo_lines
from migrated.linux.seccomp_notify import EPOLL_CTL, InterceptedCall
from migrated.probe.fdinfo import EPOLL_CTL_ADD, epoll_targets
from migrated.probe.fds import SET
from migrated.probe.other_holders import descriptors_elsewhere
from migrated.probe.status import parent_of
from migrated.probe.tree import Survey
from migrated.ptrace.fd_state import is_same_open_file
from migrated.resources.interface.guest_side import Arrival, Guest, GuestSide
from migrated.resources.interface.home import Home
from migrated.resources.interface.home_side import HomeSide
from migrated.resources.interface.placed_home import PlacerSide
from migrated.wire.recall_messages import RecallWanted
from migrated.wire.relay_spec import FIRST_NEW
from omprotocol.reason import Reason

_Holder = tuple[int, int]


def shared_watch_reasons(tree: list[Survey]) -> list[Reason]:
    """Why a tree at home cannot leave."""
    watched: dict[_Holder, str] = {}
    for one in tree:
        pid, links = one.facts.pid, {entry.fd: entry.target for entry in one.descriptors if entry.kind != "tty"}
        for epoll in _own_sets(pid) if SET in links.values() else ():
            with contextlib.suppress(OSError):  # closed meanwhile
                watched |= {(pid, fd): links[fd] for fd, _, _ in epoll_targets(fdinfo_lines(pid, epoll)) if fd in links}
    if shared := _find_shared(watched, {one.facts.pid for one in tree}):
        (_, fd), other = shared
        return [
            Why.UNSUPPORTED_DESCRIPTOR(fd=fd, kind=f"in an epoll set, and shared with process {other}, which stays")
        ]
    return []


def closed_watch_reasons(pid: int) -> list[Reason]:
    """Why CRIU cannot dump a process: an epoll set has an entry whose descriptor has been closed."""
    for epoll in _own_sets(pid):
        with contextlib.suppress(OSError):  # the set was closed meanwhile
            for fd in displaced_numbers(pid, epoll):
                return [
                    Why.UNSUPPORTED_DESCRIPTOR(fd=epoll, kind=f"an epoll set that watches the closed descriptor {fd}")
                ]
    return []


def _own_sets(pid: int) -> Iterator[int]:
    """The epoll sets of a process, except those of its parent, as a forked worker has them and leaves them alone."""
    with contextlib.suppress(ProcessGone):
        if sets := _sets(pid):
            parent = parent_of(pid)
            inherited = _sets(parent)
            yield from (fd for fd in sets if not any(is_same_open_file((pid, fd), (parent, one)) for one in inherited))


def _sets(pid: int) -> list[int]:
    found = []
    with contextlib.suppress(OSError):  # it has ended
        for fd in os.listdir(f"/proc/{pid}/fd"):
            with contextlib.suppress(OSError):  # closed meanwhile
                if os.readlink(f"/proc/{pid}/fd/{fd}") == SET:
                    found.append(int(fd))
    return found


def _find_shared(links: dict[_Holder, str], pids: Collection[int]) -> tuple[_Holder, int] | None:
    """One of these descriptors whose open file a process outside `pids` has too, and that process.  Blocks."""
    for link, other in descriptors_elsewhere(set(pids), set(links.values())) if links else ():
        for own in (holder for holder, its_link in links.items() if its_link == link):
            if is_same_open_file(own, other):
                return own, other[0]
    return None


class GuestEpollWatches(GuestSide):
    """Asks home before the first watch on each relay that the tree has brought along."""

    syscalls = (EPOLL_CTL,)

    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        super().__init__(guest, arrival)
        self._allowed: set[int] = set()

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        if call.integer(1) != EPOLL_CTL_ADD:
            return False
        number = self._relay_at(f"/proc/{call.tid}/fd/{call.integer(2)}")
        if number is None or number >= FIRST_NEW or number in self._allowed:
            return False
        allow = partial(self._allowed.add, number)
        self.guest.recall(listener, call, Cause.SHARED_WATCH, str(number), on_allowed=allow)
        return True

    def _relay_at(self, path: str) -> int | None:
        with contextlib.suppress(OSError):  # a bad argument, which the kernel reports
            link = os.readlink(path)
            for relay in self.guest.relays:
                if relay.identity == link:
                    return relay.spec.relay
        return None


class HomeEpollWatches(HomeSide):
    """Lets the process stay away if the file behind that relay is only the tree's."""

    def __init__(self, home: Home) -> None:
        super().__init__(home)
        home.recall_judges[Cause.SHARED_WATCH] = self

    async def allows(self, wanted: RecallWanted) -> bool:
        relay = self.home.relays.find(int(wanted.name)) if wanted.name.isdecimal() else None
        if relay is None or relay.fd < 0:
            return True
        links = {(os.getpid(), relay.fd): os.readlink(f"/proc/self/fd/{relay.fd}")}
        return not await asyncio.to_thread(_find_shared, links, self.home.own_pids())

    def recall_failed(self, wanted: RecallWanted) -> None:
        """The watch is added on the host."""


class PlacerEpollWatches(PlacerSide, HomeEpollWatches):
    """The same for a placed job."""
