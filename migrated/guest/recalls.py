"""The host's half of a recall: holds a system call that may not work here until home has decided.

Home either declines or moves the process.  A thread in a held call cannot be frozen, so once the freezer has signalled
it, `restart` ends the call with ERESTARTNOINTR.  The thread freezes before its next instruction and repeats the call
wherever it resumes; no signal handler can turn that into EINTR.  FUSE cannot return this errno, so a call into a
RecallMount ends with EINTR, and is restarted like the other calls in INTERRUPTED_BY_STOPS.

A held call must not hold up anything else, however long home takes.  Its thread handles no signal.  In a mount it also
has locks of the kernel, for which the threads of other placed jobs and of the shim may wait, and no such job can move
meanwhile.  So `repeat_held` has each call start over every few seconds, and at once when a move is delayed.
"""

import asyncio
import contextlib
import errno
import math
import os
from collections.abc import Callable, Iterable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import Final, NamedTuple

import msgspec

from migrated.core.errors import ProcessGone
from migrated.core.file_locks import LockTarget
from migrated.core.recall import Cause
from migrated.core.x86 import ERESTARTNOINTR
from migrated.guest.covers.home_paths import PathQuestion
from migrated.guest.recall_causes import CallTable, RecallCauses, possible_recall
from migrated.guest.recall_request import recall_request, with_file
from migrated.linux.clock import now
from migrated.linux.seccomp_notify import InterceptedCall, answer
from migrated.probe.maps import read_status
from migrated.probe.relatives import orphans_among
from migrated.probe.status import foreign_tracer
from migrated.ptrace.repeated_call import repeat_call
from migrated.wire.messages import Message
from migrated.wire.recall_messages import FreezePending, RecallDeclined, RecallWanted

_LONG_FREEZE_S: Final = 0.25
_REPORT_COUNTS_S: Final = 5.0
_DELAYED_MOVE_S: Final = 0.02


class _Held(NamedTuple):
    """The call of the thread `tid` of this machine.  `end` ends it with an errno, or lets it run if given 0."""

    tid: int
    end: Callable[[int], None]
    is_in_mount: bool = False
    is_traced: bool = False
    """Its tracer holds it, and not in a system call."""

    def interrupt(self) -> None:
        """End it so that it can be restarted."""
        self.end(errno.EINTR if self.is_in_mount else ERESTARTNOINTR)


class GuestRecalls:
    """The recalls of one guest.  Calls run unchecked until `begin`, because CRIU makes them too."""

    def __init__(self, post: Callable[[Message], None], table: CallTable) -> None:
        self._table = table
        self._threads = ThreadPoolExecutor(thread_name_prefix="recalls")
        self._examined: set[int] = set()
        """The ids of the calls that are neither answered nor held yet.  The threads remove from it too."""
        self._post = post
        self._listener = -1
        self._tree_pids: Callable[[], list[int]] = list
        self._causes = RecallCauses(list, table)
        self.is_wanted_home = False
        """Whether home's last order to stop the tree was for a recall."""
        self._reported_at = -math.inf
        self._held: dict[RecallWanted, _Held] = {}
        self.neighbours: Callable[[], Iterable[GuestRecalls]] = tuple
        """Lists the recalls of the other jobs that use the same mounts."""
        self._asked: dict[RecallWanted, bool] = {}
        """The requests that home has not answered, each with whether its call was in a mount."""
        self._declined: dict[RecallWanted, int] = {}
        """Answers that came while their calls were being restarted."""
        self._orphans: set[int] | None = set()
        """Those that `check_orphans` has seen; None once it has asked."""
        self._staying_32_bit: set[tuple[int, str]] = set()
        """The 32-bit programs that could not come home, by PID and path.  All their calls are intercepted."""

    @property
    def is_busy(self) -> bool:
        """Whether a call is still being examined."""
        return bool(self._examined)

    @property
    def is_asking(self) -> bool:
        """Whether a thread waits for home's decision."""
        return bool(self._asked)

    @property
    def is_recalled(self) -> bool:
        """Whether the tree has to come home, for one of its calls or for a reason of home's."""
        return self.is_asking or self.is_wanted_home

    @property
    def is_asking_in_mount(self) -> bool:
        """Whether such a thread has entered a mount.  Whenever the tree runs, it is back in that call at once."""
        return any(self._asked.values())

    @property
    def should_stay_frozen(self) -> bool:
        """Whether home knows of the last freeze, and may have let the tree open a file that it must not use here."""
        return now() < self._reported_at + _REPORT_COUNTS_S

    def begin(self, listener: int, tree_pids: Callable[[], list[int]]) -> None:
        """Start checking calls: the guest is about to run."""
        self._causes = RecallCauses(tree_pids, self._table)
        self._listener, self._tree_pids = listener, tree_pids

    def end(self) -> None:
        """Stop checking calls: the seccomp listener has been closed."""
        self._listener = -1
        for held in self._held.values():
            if held.is_in_mount:  # not even SIGKILL ends its wait
                held.interrupt()
        self._held.clear()
        self._threads.shutdown(wait=False)

    def take(self, listener: int, call: InterceptedCall) -> None:
        """Handle a system call that no resource kind has taken: let it run, or hold it and ask home."""
        recall = possible_recall(call, self._table) if self._listener >= 0 else None
        if recall is not None:
            own = os.dup(listener)  # the original may be closed, and its number reused, meanwhile
            self._examined.add(call.id)
            examining = self._threads.submit(self._examine, own, call, asyncio.get_running_loop())
            examining.add_done_callback(Future.result)  # an exception in a callback is logged
        else:
            answer(listener, call, None)

    def hold(
        self,
        listener: int,
        call: InterceptedCall,
        cause: Cause,
        name: str = "",
        path: str = "",
        lock: LockTarget | None = None,
        on_allowed: Callable[[], object] | None = None,
    ) -> None:
        """Hold a call that a resource kind cannot carry out, and ask home.  See `Guest.recall`.  Raises ProcessGone.

        `path`: the call fails without a recall if home lacks this path.
        """
        if self._listener < 0:
            answer(listener, call, None)
        else:
            name = with_file(name, call) if lock or cause in (Cause.SYSTEM_CALL, Cause.PRECAUTION) else name
            wanted = msgspec.structs.replace(recall_request(call.tid, cause, name), lock=lock)
            self._hold(self._about(path, wanted), _Held(call.tid, partial(self._end_call, call, on_allowed)))

    def hold_thread(self, tid: int, cause: Cause, name: str, end: Callable[[int], None]) -> None:
        """Ask home about a thread that its tracer holds.  See `on_host.AskHome`.  Raises ProcessGone."""
        self._hold(recall_request(tid, cause, name), _Held(tid, end, is_traced=True))

    def check_orphans(self, body: int) -> None:
        """Called every few seconds: ask for a recall, once, if an orphan has lived since the last time.

        A tree with an orphan cannot move on, and its root may end at any time.
        """
        if self._orphans is not None:
            before, pids = self._orphans, self._tree_pids()
            self._orphans = orphans_among(pids, body) if len(pids) > 1 and body in pids else set()
            if before & self._orphans:
                self._orphans = None
                with contextlib.suppress(ProcessGone):
                    self._post(msgspec.structs.replace(recall_request(body, Cause.ORPHANS), tid=0))

    def enter_mount(self, tid: int, end: Callable[[int], None], path: str, cause: Cause, action: str = "") -> None:
        """Hold a thread that enters a RecallMount at `path`, or waits in MFS for this `action`."""
        action = action or (f"use {path}" if cause is Cause.SYSTEM_CALL else "")
        try:
            status = read_status(tid) if self._listener >= 0 and tid > 0 else None
            is_guest = status is not None and int(status["Tgid"]) in self._tree_pids()
            tracer = is_guest and status and foreign_tracer(tid, int(status["TracerPid"]))
            is_criu = not is_guest or (tracer and int(read_status(tracer)["Tgid"]) not in self._tree_pids())
            if is_criu and isinstance(end, PathQuestion):
                # A dump shares the guest's mounts but not its user namespace, and translates uids by the guest's map.
                described = min(self._tree_pids(), default=tid) if path == "/proc/self/uid_map" else tid
                if end.answer_here(described):
                    return
            wanted = recall_request(tid, cause, action) if is_guest else None
        except ProcessGone:
            wanted = None
        if wanted is None:
            end(errno.ENOENT)
            return
        if isinstance(end, PathQuestion):
            wanted = self._about(path, wanted, is_read=end.is_read)
        self._hold(wanted, _Held(tid, end, is_in_mount=True))

    def declined(self, message: RecallDeclined) -> None:
        """Home has declined the recall: fail the held call or let it run, as the message says."""
        wanted = message.wanted
        self._asked.pop(wanted, None)
        if wanted.cause is Cause.PROGRAM_32_BIT:
            self._staying_32_bit.add((wanted.pid, wanted.name))
        end = self._held.pop(wanted).end if wanted in self._held else None
        if isinstance(end, PathQuestion) and message.mode:
            end.answer(message.mode, message.content)
        elif end is not None:
            end(message.error)
        elif not (wanted.path or wanted.lock):  # such an answer can be had again, and must be fresh
            self._declined[wanted] = message.error

    def restart(self, *, for_a_move: bool) -> None:
        """End the held calls so that they restart.  Only while a freeze is pending, or the program would see the errno.

        `for_a_move`: the freeze is certain to complete, and the code that thaws will restart the calls in
        INTERRUPTED_BY_STOPS.
        """
        for wanted, held in list(self._held.items()):
            if for_a_move or not held.is_in_mount:
                self._held.pop(wanted).interrupt()

    def hasten_freeze(self, lasted_s: float) -> None:
        """Call this every few milliseconds while the freeze for a move is pending: it ends what that waits for."""
        self.restart(for_a_move=True)
        self.unblock_mounts(lasted_s)
        self.report_freeze(lasted_s)

    def report_freeze(self, lasted_s: float) -> None:
        """Tell home of a freeze that has been pending for long, since home may be what it waits for."""
        if lasted_s > _LONG_FREEZE_S and now() > self._reported_at + _LONG_FREEZE_S:
            self._reported_at = now()
            self._post(FreezePending())

    def unblock_mounts(self, waited_s: float) -> None:
        """Call this while a move waits for a thread of the tree or of the shim, which may be behind a held call."""
        if waited_s > _DELAYED_MOVE_S:
            for one in (self, *self.neighbours()):
                one.repeat_held(only_in_mounts=True)

    def repeat_held(self, *, only_in_mounts: bool = False) -> None:
        """Have the held calls of the running tree start over.  They are held again, and home is not asked twice."""
        for wanted, held in list(self._held.items()):
            is_chosen = held.is_in_mount or not (only_in_mounts or held.is_traced)
            if is_chosen and repeat_call(held.tid, held.interrupt):
                del self._held[wanted]

    def before_kill(self, freeze: Callable[[], None]) -> None:
        """Let go of the threads that are held in a mount, which not even SIGKILL would end.  They run no further."""
        if any(held.is_in_mount for held in self._held.values()):
            freeze()
            self.restart(for_a_move=True)

    def _about(self, path: str, wanted: RecallWanted, *, is_read: bool = False) -> RecallWanted:
        return msgspec.structs.replace(wanted, path=os.fsencode(path), is_read=is_read)

    def _examine(self, listener: int, call: InterceptedCall, loop: asyncio.AbstractEventLoop) -> None:
        """In a thread, since it may wait for home.  Nearly every call may run, and then the loop is not woken."""
        wanted = None
        try:
            wanted = _cause_if_any(self._causes, call)
        finally:
            if wanted is None:
                self._decide(listener, call, None)
            else:
                loop.call_soon_threadsafe(self._decide, listener, call, wanted)

    def _decide(self, listener: int, call: InterceptedCall, wanted: RecallWanted | None) -> None:
        try:
            if wanted is None or self._listener < 0:
                answer(listener, call, None)
            else:
                self._hold(wanted, _Held(call.tid, partial(self._end_call, call, None)))
        finally:
            os.close(listener)
            self._examined.discard(call.id)

    def _end_call(self, call: InterceptedCall, on_allowed: Callable[[], object] | None, error: int) -> None:
        if on_allowed is not None and not error:
            on_allowed()
        answer(self._listener, call, error or None)

    def _hold(self, wanted: RecallWanted, held: _Held) -> None:
        if (wanted.pid, wanted.name) in self._staying_32_bit and wanted.cause is Cause.PROGRAM_32_BIT:
            held.end(0)
            return
        if wanted in self._declined:
            held.end(self._declined.pop(wanted))
            return
        self._held[wanted] = held
        if wanted not in self._asked:
            self._asked[wanted] = held.is_in_mount
            self._post(wanted)


def _cause_if_any(causes: RecallCauses, call: InterceptedCall) -> RecallWanted | None:
    try:
        return causes.request_for(call)
    except OSError, ValueError, OverflowError, ProcessGone:
        return None  # a bad argument, which the kernel reports itself
