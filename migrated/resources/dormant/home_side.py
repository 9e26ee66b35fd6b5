"""Replaces dormant descriptors by placeholders in a move, and gives them back in a restore in place."""

import contextlib
import os
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import Final

from migrated.images.placeholders import with_placeholders
from migrated.inplace.event_fd_diff import value_of
from migrated.linux.syscalls import copy_descriptor
from migrated.probe.fds import COUNTER, external_name, open_flags
from migrated.probe.same_files import without_descriptors
from migrated.ptrace.fd_state import is_same_open_file
from migrated.ptrace.process_state import BodyState, OpenFile
from migrated.resources.dormant.messages import DormantClosed, DormantNumbers
from migrated.resources.interface.home import Home, Session
from migrated.resources.interface.home_side import HomeSide, Move
from migrated.resources.interface.return_side import ProcessReturn, Return, ReturnSide
from migrated.wire.messages import Message, Prepare

_MARK: Final = int.from_bytes(b"dormant")


class HomeDormant(HomeSide):
    handles = (DormantClosed,)

    def __init__(self, home: Home) -> None:
        super().__init__(home)
        self._copies: dict[int, int] = {}
        """The number of a dormant descriptor -> the shim's duplicate.  Children that are forked away need it too."""
        self._closed_away: set[int] = set()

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
        prepare.add(DormantNumbers(numbers := sorted(self._copies), _MARK))
        if move.dump is not None and numbers:
            move.dump.request.hidden_fds = {
                one.facts.pid: self._held_by(one.facts.pid, numbers) for one in self.home.tree.all_processes
            }
            links = (os.readlink(f"/proc/self/fd/{fd}") for fd in self._copies.values())
            move.dump.request.external += filter(None, map(external_name, links))  # so nothing peeks at the sockets

    @contextlib.contextmanager
    def restoring(self, prepare: Prepare, move: Move) -> Iterator[None]:
        if move.dump is not None and (hidden := move.dump.request.hidden_fds):
            flags = {pid: {fd: open_flags(pid, fd) for fd in numbers} for pid, numbers in hidden.items()}
            move.images = with_placeholders(without_descriptors(move.images, self._copies), flags, _MARK)
        yield

    def handle(self, message: Message, session: Session) -> None:
        assert isinstance(message, DormantClosed)
        self._closed_away |= self._copies.keys() & message.numbers
        if self.home.is_away:
            self.poll()

    def poll(self) -> None:
        """Let go of the open files that the tree has closed, since a peer may be waiting for their end."""
        if closed := self._closed_away & self._copies.keys():
            self._close_in_deputies(closed)
            for number in closed:
                os.close(self._copies.pop(number))

    def returning(self, back: Return) -> AbstractContextManager[ReturnSide]:
        """The restore must not take the parent's open file for a new one with the same number, and change it."""
        for state in back.states:
            self._close_in_deputies(self._copies.keys() - {file.fd for file in _placeholders(state, self._copies)})
        return contextlib.nullcontext(_Returning(self.home, back, self._copies))

    def _held_by(self, pid: int, numbers: Collection[int]) -> list[int]:
        return [fd for fd in numbers if is_same_open_file((pid, fd), (os.getpid(), self._copies[fd]))]

    def _close_in_deputies(self, numbers: Collection[int]) -> None:
        for pid in self.home.deputies:
            if still_open := self._held_by(pid, numbers):
                self.home.close_in_deputies({pid: still_open})


class _Returning(ReturnSide):
    def __init__(self, home: Home, back: Return, copies: Mapping[int, int]) -> None:
        super().__init__(home, back)
        self._copies = copies

    def match(self, tree: Sequence[ProcessReturn]) -> None:
        for process in tree:
            process.injected |= {one.fd: self._copies[one.fd] for one in _placeholders(process.state, self._copies)}

    def configure(self) -> None:
        """The restore is about to set the status flags, which the open files must keep."""
        for file in (file for state in self.back.states for file in _placeholders(state, self._copies)):
            file.flags = open_flags(os.getpid(), self._copies[file.fd]) & ~os.O_CLOEXEC | file.flags & os.O_CLOEXEC


def _placeholders(state: BodyState, numbers: Collection[int]) -> list[OpenFile]:
    return [file for file in state.files if file.fd in numbers and file.link == COUNTER and value_of(file) == _MARK]
