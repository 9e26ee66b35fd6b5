"""A recovery point that is a captured tree, and the input and signals that home has sent it since."""

import asyncio
import copy
import mmap
import signal
from collections.abc import Container, Iterable
from dataclasses import dataclass
from functools import cached_property
from typing import Final

from migrated.core.errors import InPlaceRestoreFailed
from migrated.core.page_runs import without
from migrated.core.reasons.losing import WhyLost
from migrated.core.recovery.ending_signals import Disposition, may_end
from migrated.core.recovery.task_log import MAILBOX, MAILBOX_MARK
from migrated.core.recovery.treatment import Treatment
from migrated.core.x86 import WORD, Call
from migrated.home.descendants import is_ours
from migrated.home.migrate_back import planned_return
from migrated.home.recovery.obstacles import NoPoint, as_return, check_restore
from migrated.home.recovery.page_log import StoredPages
from migrated.home.recovery.pinned_files import PinnedFiles
from migrated.home.recovery.point import EndingSignal, RecoveryPoint
from migrated.home.state import HomeState, HostSession
from migrated.inplace.deputy_memory import DeputyMemory
from migrated.inplace.restore_tree import TreeRestore
from migrated.linux.clock import now
from migrated.linux.syscalls import user_siginfo
from migrated.ptrace.process_state import BodyState, decode_state
from migrated.ptrace.tracee import Tracee
from migrated.relay.messages import Data
from migrated.resources.interface.return_side import Return
from migrated.wire.messages import REMOTE_CHILDREN, Captured, Message, Signal
from omprotocol.reason import Reason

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


class SavedPoint(RecoveryPoint):
    """`tree` is None while the first point is still being read from the originals."""

    asleep_s = 0.0
    outlasts_restore = True

    def __init__(self, home: HomeState, session: HostSession, tree: SavedTree | None = None) -> None:
        self._home, self._session = home, session
        self.tree = tree
        self._input: dict[int, bytearray] = {}
        self._signals: list[Signal] = []
        self._log_bytes = 0
        self._first_sent: dict[tuple[int, int, bool], tuple[Signal, float]] = {}

    @property
    def is_filling_up(self) -> bool:
        return self._log_bytes > LOG_BYTES_MAX // 2

    def review(self, message: Message, usual: Treatment | Reason) -> Treatment | Reason:
        return usual

    def log(self, message: Message, usual: Treatment | Reason) -> Reason | None:
        if isinstance(usual, Reason):
            return usual
        if isinstance(message, Data):
            self._input.setdefault(message.relay, bytearray()).extend(message.data)
            self._log_bytes += len(message.data)
        else:
            assert isinstance(message, Signal)
            self._signals.append(message)
            self._first_sent.setdefault((message.signo, message.pid, message.group), (message, now()))
            self._log_bytes += _ENTRY_BYTES
        return None if self._log_bytes <= LOG_BYTES_MAX else WhyLost.VOID_INPUT()

    def needs_deputy(self, pid: int) -> bool:
        return self.tree is None or pid in self.tree.pids

    def ending_signals(self) -> list[EndingSignal]:
        if self.tree is None:
            return []
        return [
            EndingSignal(sent.signo, state.pid, sent_s)
            for sent, sent_s in self._first_sent.values()
            for state in _receivers(sent, self._states, self._home.deputies)
            if may_end(sent.signo, _disposition(state, sent.signo))
        ]

    def is_ended_by(self, pid: int, signals: Iterable[int]) -> bool:
        states = [state for state in self._states if state.pid == pid]
        return any(may_end(signo, _disposition(state, signo)) for state in states for signo in signals)

    @cached_property
    def _states(self) -> list[BodyState]:
        assert self.tree is not None
        return [decode_state(raw) for raw in (self.tree.captured.state, *self.tree.captured.members)]

    @property
    def memory_bytes(self) -> int:
        return 0 if self.tree is None else self.tree.pages.size_bytes

    def check(self) -> None:
        if self.tree is None:
            raise NoPoint(WhyLost.NO_POINT_YET())
        check_restore(self._home, self._thawed())

    async def restore(self) -> bool:
        assert self.tree is not None
        self._session.file_server_pid = None
        back = self._thawed()
        for channel in self._home.originals.channels:  # the restore finds only those that the shim has not read
            received = [one.raw for one in channel.receive() if not is_ours(one)]
            for state in back.states:
                state.pending += received if state.pid == channel.pid else []
        with planned_return(self._home, back) as planned:
            planned.begin({})
            await self._home.at("home-restoring")
            await self._write_pages(planned.restore, self.tree.pages)
            if self._home.points.tasks:
                self._give_tasks(planned.restore.held[self._home.pid])
            self.close()  # the journal may need its room
            await planned.commit()
        return back.needs_shim

    async def _write_pages(self, restore: TreeRestore, pages: StoredPages) -> None:
        with DeputyMemory(self._home.originals.inherited) as memory:
            for pid, inherited in memory.begin_last_pass(restore).items():
                memory.discard(restore.held[pid], without(inherited, pages.valid.get(pid, [])))
            for pid, address, data in pages.read():
                for start, part in memory.differing(pid, address, memoryview(data)):
                    restore.write_pages(pid, start, bytes(part))
                await asyncio.sleep(0)

    def _give_tasks(self, main: Tracee) -> None:
        tasks, terms = self._home.points.tasks, self._home.points.terms
        mark, previous = MAILBOX.unpack(main.read(tasks.mailbox, MAILBOX.size))
        if mark != MAILBOX_MARK:
            raise InPlaceRestoreFailed(main.tid, "it cannot repeat its tasks")
        log = tasks.encode(previous, main.tid, may_differ=terms.may_be_inexact)
        kind = mmap.PROT_READ | mmap.PROT_WRITE, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS
        main.write(address := main.call(Call.MMAP, 0, len(log), *kind, WORD, 0), log)
        main.write(tasks.mailbox, MAILBOX.pack(mark, address))

    def _thawed(self) -> Return:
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
            for state in _receivers(sent, states, self._home.deputies):
                state.pending.append(sent.info or user_siginfo(sent.signo, 0, 0, 0))
        return as_return(self._session, captured, states)

    def close(self) -> None:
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
