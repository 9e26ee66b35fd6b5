"""A recovery point: a captured tree, and the input and signals that home has sent it since."""

from __future__ import annotations

import copy
import signal
from collections.abc import Container, Iterable
from dataclasses import dataclass
from functools import cached_property
from typing import Final, NamedTuple

from migrated.core.recovery.ending_signals import Disposition, may_end
from migrated.home.recovery.page_log import StoredPages
from migrated.home.recovery.pinned_files import PinnedFiles
from migrated.linux.clock import now
from migrated.linux.syscalls import user_siginfo
from migrated.ptrace.process_state import BodyState, decode_state
from migrated.relay.messages import Data
from migrated.wire.messages import REMOTE_CHILDREN, Captured, Message, Signal

LOG_BYTES_MAX: Final = 16 << 20
_ENTRY_BYTES: Final = 256
"""What one entry of the log counts, besides its data."""


@dataclass
class SavedTree:
    """What a return in place needs of a tree.  `pids`: its processes, zombies included."""

    captured: Captured
    pids: set[int]
    files: PinnedFiles
    pages: StoredPages


class EndingSignal(NamedTuple):
    """A signal to the process `pid`, which was first sent at `sent_s`."""

    signo: int
    pid: int
    sent_s: float


class RecoveryPoint:
    """`tree` is None while the first point is still being read from the originals."""

    def __init__(self, tree: SavedTree | None = None) -> None:
        self.tree = tree
        self._input: dict[int, bytearray] = {}
        self._signals: list[Signal] = []
        self._log_bytes = 0
        self._first_sent: dict[tuple[int, int, bool], tuple[Signal, float]] = {}

    @property
    def is_filling_up(self) -> bool:
        """Whether the log is half full."""
        return self._log_bytes > LOG_BYTES_MAX // 2

    def log(self, message: Message) -> bool:
        """Keep the Data or Signal that is sent to the body.  Returns False if the log is full."""
        if isinstance(message, Data):
            self._input.setdefault(message.relay, bytearray()).extend(message.data)
            self._log_bytes += len(message.data)
        else:
            assert isinstance(message, Signal)
            self._signals.append(message)
            self._first_sent.setdefault((message.signo, message.pid, message.group), (message, now()))
            self._log_bytes += _ENTRY_BYTES
        return self._log_bytes <= LOG_BYTES_MAX

    def ending_signals(self, deputies: Container[int]) -> list[EndingSignal]:
        """The logged signals that could end one of its processes after a recovery."""
        if self.tree is None:
            return []
        return [
            EndingSignal(sent.signo, state.pid, sent_s)
            for sent, sent_s in self._first_sent.values()
            for state in _receivers(sent, self._states, deputies)
            if may_end(sent.signo, _disposition(state, sent.signo))
        ]

    def is_ended_by(self, pid: int, signals: Iterable[int]) -> bool:
        """Whether one of these signals could end its process `pid` after a recovery."""
        states = [state for state in self._states if state.pid == pid]
        return any(may_end(signo, _disposition(state, signo)) for state in states for signo in signals)

    @cached_property
    def _states(self) -> list[BodyState]:
        assert self.tree is not None
        return [decode_state(raw) for raw in (self.tree.captured.state, *self.tree.captured.members)]

    def thawed(self, deputies: Container[int]) -> tuple[Captured, list[BodyState]]:
        """The tree as if it had paused at the point: the logged input is unread, and the logged signals are pending.

        Each call makes new states, since a restore changes them.  Raises OSError.
        """
        assert self.tree is not None
        stored = self.tree.captured
        captured = copy.copy(stored)
        captured.sections.update(stored.sections)
        logged = {number: stored.unread.get(number, b"") + data for number, data in self._input.items()}
        captured.unread = stored.unread | logged
        states = [decode_state(raw) for raw in (stored.state, *stored.members)]
        self.tree.files.follow(states)
        for sent in self._signals:
            for state in _receivers(sent, states, deputies):
                state.pending.append(sent.info or user_siginfo(sent.signo, 0, 0, 0))
        return captured, states

    def close(self) -> None:
        """Free its pages and files.  Idempotent."""
        if self.tree is not None:
            self.tree.files.close()
            self.tree.pages.close()


def _disposition(state: BodyState, signo: int) -> Disposition:
    handler = int.from_bytes(state.actions.get(signo, b"")[:8], "little")
    if handler == signal.SIG_IGN:
        return Disposition.IGNORED
    is_blocked = all(thread.mask >> signo - 1 & 1 for thread in state.threads)
    return Disposition.HANDLED if handler != signal.SIG_DFL or is_blocked else Disposition.DEFAULT


def _receivers(sent: Signal, states: list[BodyState], deputies: Container[int]) -> list[BodyState]:
    root, kin = states[0].pid, states[0].kin
    if sent.pid == REMOTE_CHILDREN:
        return [one for one in states if one.pid not in deputies and kin[one.pid].group == kin[root].group]
    if (target := sent.pid or root) in kin and sent.group:
        return [one for one in states if kin[one.pid].group == kin[target].group]
    return [one for one in states if one.pid == target]
