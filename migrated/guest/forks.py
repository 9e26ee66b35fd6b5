"""Gives each child that a guest forks the PID of a new deputy at home, before the child exists.

The fork is held until home has made the deputy.  The jail's id counter is then set to that PID for this one fork, so
the tree's forks and new threads take turns.  A new process group or session is likewise made at home first.  Whatever
home cannot do in this way causes a recall.
"""

import asyncio
import contextlib
import signal
import struct
from collections import deque
from collections.abc import Awaitable, Iterable
from typing import Final

from migrated.core.errors import ProcessGone
from migrated.core.fork_rules import CLONE_THREAD, FORKS
from migrated.core.recall import Cause
from migrated.core.syscall_rules import Recall, Rule, decide
from migrated.core.x86 import Call
from migrated.guest.state import GuestState
from migrated.inplace.sessions import has_terminal
from migrated.linux.procfs import innermost_id, read_memory, read_stat_line
from migrated.linux.seccomp_notify import InterceptedCall, answer
from migrated.probe.maps import own_id, read_status
from migrated.probe.status import children_of_thread
from migrated.resources.interface.guest_side import Arrival, GuestSide
from migrated.wire.fork_messages import ForkAnswer, ForkWanted, GroupWanted
from migrated.wire.messages import DescendantGone, Message

_CLONE_ARGS: Final = struct.Struct("=Q24xQ")  # flags, exit_signal
_EXIT_SIGNAL: Final = 0xFF
_POLL_S: Final = 0.001
_USER_TICKS: Final = 3
"""A thread that has gained so much user time has left its system call."""
_INTERRUPTIONS_MAX: Final = 3
"""A signal makes a fork start over, and a fast timer would do so for ever."""


class GuestForks(GuestSide):
    """Answers the calls of a tree that make a process, a thread, a process group or a session."""

    handles = (ForkAnswer,)
    syscalls = (*FORKS, Call.SETPGID, Call.SETSID)

    def __init__(self, guest: GuestState, arrival: Arrival, clone_rule: Rule) -> None:
        """`clone_rule` tells which calls of clone(2) need a recall."""
        super().__init__(guest, arrival)
        self._state, self._clone_rule = guest, clone_rule
        self.emulators.append(self)
        self._has_arrived = False
        self._listener = -1
        self._asked: InterceptedCall | None = None
        """The call for which home has been asked, until the kernel has carried it out."""
        self._waiting: deque[InterceptedCall] = deque()
        self._interruptions = 0

    @property
    def is_busy(self) -> bool:
        return self._asked is not None

    def at_barrier(self, arrival: Arrival) -> None:
        self._has_arrived = True  # the earlier calls are CRIU's

    def updates(self) -> Iterable[Message]:
        return self._state.descendants.gone_reports()

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        if self._has_arrived:
            self._listener = listener
            self._waiting.append(call)
            self._take_turns()
        return self._has_arrived

    def handle(self, message: Message) -> Awaitable[None] | None:
        assert isinstance(message, ForkAnswer)
        return None if self._asked is None else self._finish(self._asked, message)

    def _take_turns(self) -> None:
        while self._waiting and self._asked is None:
            call = self._waiting.popleft()
            try:
                self._begin(call)
            except ProcessGone, OSError, OverflowError, struct.error:  # the kernel reports a bad address
                answer(self._listener, call, None)

    def _begin(self, call: InterceptedCall) -> None:
        status = read_status(call.tid)
        caller = own_id(status, "NStgid")
        if call.number not in FORKS:
            self._begin_group(call, caller)
            return
        flags, exit_signal = _fork_arguments(call)
        if isinstance(decide(self._clone_rule, [flags], ()), Recall):
            self._state.recalls.take(self._listener, call)
        elif flags & CLONE_THREAD or int(status["Tgid"]) not in self.guest.jail.pids():
            answer(self._listener, call, None)
        elif exit_signal != signal.SIGCHLD:
            self._recall(call)
        else:
            self._ask(call, ForkWanted(caller, has_terminal(call.tid)))

    def _begin_group(self, call: InterceptedCall, caller: int) -> None:
        if call.number == Call.SETSID:
            self._ask(call, GroupWanted(caller))
        elif (target := call.integer(0) or caller) != caller and self._state.descendants.has_executed(target):
            answer(self._listener, call, None)  # it fails, but would not in a deputy
        else:
            self._ask(call, GroupWanted(caller, (target, call.integer(1))))

    def _ask(self, call: InterceptedCall, request: Message) -> None:
        self._asked = call
        for message in (*self.updates(), request):
            self.guest.link.post(message)

    def _recall(self, call: InterceptedCall) -> None:
        action = "start a child process" if call.number in FORKS else "change its process group or session"
        self.guest.recall(self._listener, call, Cause.SYSTEM_CALL, action)

    async def _finish(self, call: InterceptedCall, deputy: ForkAnswer) -> None:
        try:
            if not deputy.pid:
                self._recall(call)
            elif call.number in FORKS:
                await self._fork(call, deputy)
            else:
                answer(self._listener, call, None)
        except ProcessGone:
            answer(self._listener, call, None)
        finally:
            self._asked = None
            self._take_turns()

    async def _fork(self, call: InterceptedCall, deputy: ForkAnswer) -> None:
        """Let the fork run with the deputy's PID.  If no such child is left, home ends the deputy."""
        start_ticks, descendants, child = self.guest.jail.spec.start_ticks, self._state.descendants, None
        async with self._state.counter.lent(deputy.pid) as is_lent:
            try:
                self._interruptions = self._interruptions + 1 if _has_signal(call.tid) else 0
                if is_lent and self._interruptions < _INTERRUPTIONS_MAX:
                    start_ticks[deputy.pid] = deputy.start_ticks
                    with descendants.expecting_child():
                        child = await self._run_fork(call, deputy.pid)
                else:
                    self._recall(call)
            except ProcessGone:
                pass
            if child is None or not descendants.add(deputy.pid, child):
                start_ticks.pop(deputy.pid, None)
                self.guest.link.post(DescendantGone(deputy.pid))

    async def _run_fork(self, call: InterceptedCall, pid: int) -> int | None:
        """Returns the child's PID on this machine.  None if the fork has failed, or the child has been reaped."""
        older = set[int]()
        with contextlib.suppress(OSError):  # the caller has ended
            older.update(children_of_thread(call.tid))
            ticks = read_stat_line(call.tid).utime
            answer(self._listener, call, None)
            while True:  # the kernel chooses the PID last, after it has copied the page tables
                await asyncio.sleep(_POLL_S)
                caller = read_stat_line(call.tid)
                if child := _find(pid, set(children_of_thread(call.tid)) - older):
                    return child
                if caller.state not in "RD" or caller.utime >= ticks + _USER_TICKS:
                    break
        return _find(pid, set(self.guest.jail.pids()) - older)  # it may be an orphan already


class PlacedForks(GuestForks):
    """Nothing else watches the descendants of a placed job, and most have none."""

    def __init__(self, guest: GuestState, arrival: Arrival, clone_rule: Rule) -> None:
        super().__init__(guest, arrival, clone_rule)
        self._has_forked = asyncio.Event()
        guest.cleanup.callback(guest.descendants.close)

    def handle(self, message: Message) -> Awaitable[None] | None:
        self._has_forked.set()
        return super().handle(message)

    async def run(self) -> None:
        await self._has_forked.wait()
        await self._state.descendants.watch(self.guest.link.post, self.guest.idle)


def _find(pid: int, candidates: set[int]) -> int | None:
    for one in candidates:
        with contextlib.suppress(OSError):  # it has ended
            if innermost_id(one) == pid:
                return one
    return None


def _fork_arguments(call: InterceptedCall) -> tuple[int, int]:
    """The flags and the exit signal.  A plain vfork(2) needs no flags here."""
    if call.number == Call.CLONE3:
        flags, exit_signal = _CLONE_ARGS.unpack(read_memory(call.tid, call.words[0], _CLONE_ARGS.size))
        return flags, exit_signal
    return (call.words[0], call.words[0] & _EXIT_SIGNAL) if call.number == Call.CLONE else (0, signal.SIGCHLD)


def _has_signal(tid: int) -> bool:
    status = read_status(tid)
    return bool((int(status["SigPnd"], 16) | int(status["ShdPnd"], 16)) & ~int(status["SigBlk"], 16))
