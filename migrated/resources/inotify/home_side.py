"""Refuses a tree whose inotify instance another process could give a watch."""

import contextlib
import os
from collections.abc import Collection, Iterable
from contextlib import AbstractContextManager

from migrated.core.reasons.staying import Why
from migrated.probe.inotify_marks import inotify_descriptors
from migrated.ptrace.fd_state import is_same_open_file
from migrated.resources.interface.errors import CannotMove
from migrated.resources.interface.home_side import HomeSide


class HomeInotify(HomeSide):
    def holding(self) -> AbstractContextManager[None]:
        pids = [one.facts.pid for one in self.home.tree.all_processes]
        if other := _other_holder(pids, self.home.tree.dormant):
            raise CannotMove(self.home.pid, [Why.SHARED_INOTIFY(other=other)])
        return contextlib.nullcontext()


def _other_holder(pids: Collection[int], dormant: Collection[int]) -> int:
    """A process outside `pids` that holds one of its inotify instances, or 0."""
    if not (own := [(pid, fd) for pid, fd in _instances(pids) if fd not in dormant]):
        return 0
    others = {int(name) for name in os.listdir("/proc") if name.isdigit()} - {*pids, os.getpid()}
    return next((other[0] for other in _instances(others) if any(is_same_open_file(other, one) for one in own)), 0)


def _instances(pids: Iterable[int]) -> list[tuple[int, int]]:
    return [(pid, number) for pid in pids for number in inotify_descriptors(pid)]
