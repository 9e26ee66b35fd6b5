"""Replaces dormant descriptors by placeholders in a move, and gives them back in a restore in place."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager

from migrated.core.compatibility import DORMANT_REVISION
from migrated.core.reasons.staying import Why
from migrated.images.placeholders import with_placeholders
from migrated.linux.syscalls import copy_descriptor
from migrated.probe.fds import external_name, open_flags
from migrated.probe.same_files import without_descriptors
from migrated.resources.dormant.messages import DormantNumbers
from migrated.resources.interface.errors import CannotMove
from migrated.resources.interface.home import Home
from migrated.resources.interface.home_side import HomeSide, Move
from migrated.resources.interface.return_side import ProcessReturn, Return, ReturnSide
from migrated.wire.messages import Prepare


class HomeDormant(HomeSide):
    def __init__(self, home: Home) -> None:
        super().__init__(home)
        self._copies: dict[int, int] = {}
        """The number of a dormant descriptor -> the shim's duplicate.  Children that are forked away need it too."""

    @contextlib.contextmanager
    def holding(self) -> Iterator[None]:
        try:
            for number in self.home.tree.dormant:
                self._copies[number] = copy_descriptor(self.home.pid, number)
            yield
        finally:
            while self._copies:
                os.close(self._copies.popitem()[1])

    def describe(self, prepare: Prepare, move: Move) -> None:
        prepare.add(DormantNumbers(numbers := sorted(self._copies)))
        if move.dump is not None and numbers:
            move.dump.request.hidden_fds = {one.facts.pid: numbers for one in self.home.tree.all_processes}
            links = (os.readlink(f"/proc/self/fd/{fd}") for fd in self._copies.values())
            move.dump.request.external += filter(None, map(external_name, links))  # so nothing peeks at the sockets

    @contextlib.contextmanager
    def restoring(self, prepare: Prepare, move: Move) -> Iterator[None]:
        if move.dump is not None and (hidden := move.dump.request.hidden_fds):
            flags = {pid: {fd: open_flags(pid, fd) for fd in numbers} for pid, numbers in hidden.items()}
            move.images = with_placeholders(without_descriptors(move.images, self._copies), flags)
        yield
        if self._copies and move.target.revision < DORMANT_REVISION:
            raise CannotMove(self.home.pid, [Why.DORMANT_ON_OLD_HOST(fd=min(self._copies), node=move.target.node)])

    def returning(self, back: Return) -> AbstractContextManager[ReturnSide]:
        return contextlib.nullcontext(_Returning(self.home, back, self._copies))


class _Returning(ReturnSide):
    def __init__(self, home: Home, back: Return, copies: Mapping[int, int]) -> None:
        super().__init__(home, back)
        self._copies = copies

    def match(self, tree: Sequence[ProcessReturn]) -> None:
        for process in tree:
            process.injected |= self._copies

    def configure(self) -> None:
        """The restore is about to set the status flags, which the open files must keep."""
        for file in (file for state in self.back.states for file in state.files if file.fd in self._copies):
            file.flags = open_flags(os.getpid(), self._copies[file.fd]) & ~os.O_CLOEXEC | file.flags & os.O_CLOEXEC
