"""Traces running threads in order to catch SIGILL and SIGBUS before they see them, and passes everything else on.

A missing instruction faults before it has any effect, so the thread can repeat it on another node.  A thread has only
one tracer, and must not run without this one.  So a `Tracee` of this process *borrows* the thread instead of attaching.
The tracer is the thread of the event loop.  See docs/dev/processors.md.

An access to a placeholder of dormant memory is treated in the same way.

`ud2` is meant to fault, so its SIGILL is delivered.  While a thread waits for its move, it repeats the instruction five
times a second, and so still takes other signals.  The kernel sends a traced thread even the signals that it ignores; a
call that such a signal interrupts is restarted or completed.  For CRIU, the tracer detaches while the tree is frozen.
"""

import asyncio
import contextlib
import ctypes
import errno
import functools
import logging
import os
import signal
import threading
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import Future
from dataclasses import dataclass
from typing import Final

from migrated.core.errors import ProcessGone
from migrated.core.watched_threads import GROUP_STOPPED, WATCHED
from migrated.core.x86 import WORD, Registers
from migrated.images.processes import signal_number
from migrated.probe.maps import read_status, read_threads
from migrated.probe.status import state_of
from migrated.ptrace.child_events import on_child_event
from migrated.ptrace.freezer import is_freezing
from migrated.ptrace.seize import Freezable, release_all, seize_tree
from migrated.ptrace.short_transfers import may_be_disturbed, repair_threads
from migrated.ptrace.tracee import WAIT_ALL, PatientTracee, is_repeatable_fault, lend_threads, ptrace_request

_log = logging.getLogger(__name__)
_PEEKTEXT, _CONT, _GETREGS, _DETACH = 1, 7, 12, 17
_SETOPTIONS, _GETEVENTMSG, _GETSIGINFO, _SEIZE, _INTERRUPT, _LISTEN = 0x4200, 0x4201, 0x4202, 0x4206, 0x4207, 0x4208
_OPTIONS: Final = 0b11111  # TRACESYSGOOD, TRACEFORK, TRACEVFORK, TRACECLONE, TRACEEXEC
_NEW_TASK_EVENTS, _EVENT_EXEC, _EVENT_STOP = (1, 2, 3), 4, 128
_SIGINFO_BYTES: Final = 128
_MEANT_TO_FAULT: Final = (0x0B0F, 0xB90F, 0xFF0F)  # ud2, ud1, ud0
_IGNORED_BY_DEFAULT: Final = sum(
    1 << signo - 1 for signo in (signal.SIGCHLD, signal.SIGCONT, signal.SIGURG, signal.SIGWINCH)
)
_FAULTS: Final = (signal.SIGSEGV, signal.SIGBUS)  # frequent with some garbage collectors
_CAUGHT: Final = (signal.SIGILL, signal.SIGBUS)
_FAULT_ADDRESS: Final = slice(16, 24)  # si_addr
_RETRY_S: Final = 0.2
"""How often a waiting thread repeats its instruction.  It takes its signals in between."""


class TracerOwner:
    """Decides about the threads that it has attached, and about their new threads and children."""

    def should_wait(self, tid: int, address: int) -> bool:
        """The instruction at `address` has faulted.  False delivers the SIGILL.  Raises ProcessGone."""
        return False

    def waits_for_memory(self, tid: int, address: int) -> bool:
        """Like `should_wait`, for the SIGBUS of an access to `address`."""
        return False

    def began(self, tid: int) -> None:
        """The thread is traced from now on."""

    def ended(self, tid: int) -> None:
        """The thread is traced no longer."""

    def started_program(self, pid: int) -> None:
        """The process is stopped at the end of an execve(2).  The owner may `hold` or `release` it."""


@dataclass
class _Thread:
    owner: TracerOwner
    is_borrowed: bool = False
    is_stopped: bool = False
    """In a stop that has been collected and not ended."""
    is_returned: bool = False
    """Its next stop is the one that `give_back` has asked for."""
    is_held: bool = False


class SigillTracer:
    """One per process; see `sigill_tracer`.  Implements `ThreadLender`."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._thread_id = threading.get_ident()
        self._threads: dict[int, _Thread] = {}
        lend_threads(self)
        on_child_event(self._collect)

    def attach(self, pids: Iterable[int], owner: TracerOwner) -> None:
        """Trace all threads of these processes, which should be frozen or held by a Tracee.  Idempotent."""
        for pid in pids:
            tried: set[int] = set()
            with contextlib.suppress(ProcessGone):
                while new := set(read_threads(pid)) - tried - self._threads.keys():
                    tried |= new
                    for tid in new:
                        with contextlib.suppress(ProcessGone):
                            self._attach_thread(tid, owner)

    def _attach_thread(self, tid: int, owner: TracerOwner) -> None:
        try:
            ptrace_request(_SEIZE, tid, 0, _OPTIONS)
        except PermissionError:  # a Tracee of ours has it; or it is a zombie, or a debugger's
            if int(read_status(tid)["TracerPid"]) == threading.get_native_id():
                self._add(tid, _Thread(owner, is_borrowed=True))
        else:
            self._add(tid, _Thread(owner))

    def detach_frozen(self, pids: Sequence[int], freezer: Freezable) -> None:
        """Stop tracing these frozen processes.  The caller must wait until they are frozen again, and asleep.

        Raises ProcessGone, OSError, TimeoutError; they are still traced then.
        """
        tree = seize_tree(pids, freezer)
        threads = [tracee for tracees in tree.values() for tracee in tracees]
        try:
            for pid, tracees in tree.items():
                repair_threads(pid, tracees)
            for tracee in threads:
                self.forget(tracee.tid)
        finally:
            freezer.refreeze()
            release_all(threads)

    def threads_of(self, owner: TracerOwner) -> list[int]:
        """The threads that are traced for `owner`."""
        return [tid for tid, thread in self._threads.items() if thread.owner is owner]

    def owner_of(self, tid: int) -> TracerOwner | None:
        """None if the thread is not traced."""
        return self._threads[tid].owner if tid in self._threads else None

    def hold(self, pid: int) -> None:
        """In `started_program`: keep the process stopped until `resume`."""
        self._threads[pid].is_held = True

    def resume(self, pid: int) -> None:
        """Undo `hold`."""
        if (thread := self._threads.get(pid)) is not None:
            thread.is_held = False
            self._retry(pid, thread)

    def release(self, pid: int) -> None:
        """In `started_program`: stop tracing the process.  Raises ProcessGone."""
        ptrace_request(_DETACH, pid)
        self.forget(pid)

    def forget(self, tid: int) -> None:
        """Strike off a thread that has ended, or a borrowed one, which its Tracee then really detaches."""
        WATCHED.discard(tid)
        GROUP_STOPPED.discard(tid)
        if (thread := self._threads.pop(tid, None)) is not None:
            thread.owner.ended(tid)

    def _add(self, tid: int, thread: _Thread) -> None:
        self._threads[tid] = thread
        WATCHED.add(tid)
        thread.owner.began(tid)
        self._loop.call_soon(self._collect_from, tid)  # its SIGCHLD may have come already

    # The threads that run.

    def _collect(self) -> None:
        for tid in list(self._threads):
            self._collect_from(tid)

    def _collect_from(self, tid: int) -> None:
        if (thread := self._threads.get(tid)) is None:
            return
        try:
            if thread.is_borrowed and not _has_ended(tid):
                return
            found, status = os.waitpid(tid, WAIT_ALL | os.WNOHANG)
        except ChildProcessError:  # an execve(2) has given it the ID of its process
            found, status = tid, 0
        if found and not os.WIFSTOPPED(status):
            self.forget(tid)
        elif found:
            thread.is_stopped = True
            with contextlib.suppress(ProcessGone):  # its death is the next event
                self._handle_stop(tid, thread, status)

    def _handle_stop(self, tid: int, thread: _Thread, status: int) -> None:
        signo, event = os.WSTOPSIG(status), status >> 16
        was_returned, thread.is_returned = thread.is_returned, False
        GROUP_STOPPED.discard(tid)
        if event == _EVENT_STOP and signo != signal.SIGTRAP:
            GROUP_STOPPED.add(tid)
            thread.is_stopped = False
            ptrace_request(_LISTEN, tid)
        elif event:
            self._note_event(tid, thread, event)
            if tid in self._threads and not thread.is_held:
                self._continue(tid, thread, repairs=event == _EVENT_STOP and not was_returned)
        elif signo in _CAUGHT and self._should_wait(tid, thread):
            self._loop.call_later(_RETRY_S, self._retry, tid, thread)
        elif signo not in _FAULTS and _is_ignored(tid, signo):
            self._continue(tid, thread, repairs=True)
        else:
            self._continue(tid, thread, signo)

    def _note_event(self, tid: int, thread: _Thread, event: int) -> None:
        if event in _NEW_TASK_EVENTS:
            ptrace_request(_GETEVENTMSG, tid, 0, ctypes.addressof(new := ctypes.c_ulong()))
            self._add(new.value, _Thread(thread.owner, is_returned=True))
        elif event == _EVENT_EXEC:
            thread.owner.started_program(tid)

    def _should_wait(self, tid: int, thread: _Thread) -> bool:
        if not is_repeatable_fault(siginfo := _arriving(tid)):
            return False
        if signal_number(siginfo) == signal.SIGBUS:
            return thread.owner.waits_for_memory(tid, int.from_bytes(siginfo[_FAULT_ADDRESS], "little"))
        address = _registers(tid).rip
        with contextlib.suppress(OSError):  # the instruction is at the very end of a mapping
            if ptrace_request(_PEEKTEXT, tid, address) & 0xFFFF in _MEANT_TO_FAULT:
                return False
        return thread.owner.should_wait(tid, address)

    def _retry(self, tid: int, thread: _Thread) -> None:
        if self._threads.get(tid) is thread and thread.is_stopped and not thread.is_held:
            with contextlib.suppress(ProcessGone):
                self._continue(tid, thread)

    def _continue(self, tid: int, thread: _Thread, signo: int = 0, *, repairs: bool = False) -> None:
        """`repairs`: without a tracer, the cause of the stop would not have interrupted a system call."""
        if repairs and may_be_disturbed(_registers(tid)) and not is_freezing(tid):  # a thaw repairs it too
            self._repair(tid)
        else:
            thread.is_stopped = False
            ptrace_request(_CONT, tid, 0, signo)

    def _repair(self, tid: int) -> None:
        tracee = PatientTracee(tid)
        try:
            tracee.stop()
            repair_threads(tid, [tracee])
        except OSError as error:
            _log.warning("tracer.call_not_resumed", extra={"tid": tid, "why": str(error)})
        finally:
            release_all([tracee])

    # Lending.

    def has(self, tid: int) -> bool:
        return tid in self._threads

    def run[Result](self, work: Callable[[], Result]) -> Result:
        if threading.get_ident() == self._thread_id:
            return work()
        result: Future[Result] = Future()

        def fill() -> None:
            try:
                result.set_result(work())
            except Exception as error:
                result.set_exception(error)

        self._loop.call_soon_threadsafe(fill)
        return result.result()

    def catch_up(self) -> int:
        self._collect()
        return 0

    def borrow(self, tid: int) -> int:
        if (thread := self._threads.get(tid)) is None or state_of(tid) in "ZX":
            raise ProcessGone(tid)
        if thread.is_borrowed:
            raise PermissionError(errno.EPERM, f"thread {tid} is in use")
        thread.is_borrowed = True
        if thread.is_stopped:  # the borrower needs a stop that it can wait for
            thread.is_stopped = False
            _stop_again(tid, 0)
        return 0

    def filter_stop(self, tid: int, status: int) -> int:
        if (thread := self._threads.get(tid)) is None:
            raise ProcessGone(tid)
        signo, event = os.WSTOPSIG(status), status >> 16
        if event:
            self._note_event(tid, thread, event)
            return 0
        return 0 if signo in _CAUGHT and is_repeatable_fault(_arriving(tid)) else signo

    def give_back(self, tid: int, signo: int) -> int:
        if (thread := self._threads.get(tid)) is None:
            raise ProcessGone(tid)
        ptrace_request(_SETOPTIONS, tid, 0, _OPTIONS)
        _stop_again(tid, signo)  # only on its way out of a stop does the kernel restart an interrupted call
        thread.is_borrowed, thread.is_returned = False, True
        return 0


@functools.cache
def sigill_tracer() -> SigillTracer:
    """The tracer of this process.  The first call must come from the event loop."""
    return SigillTracer()


def _stop_again(tid: int, signo: int) -> None:
    ptrace_request(_INTERRUPT, tid)
    ptrace_request(_CONT, tid, 0, signo)


def _has_ended(tid: int) -> bool:
    change = os.waitid(os.P_PID, tid, os.WEXITED | os.WNOHANG | os.WNOWAIT | WAIT_ALL)
    return change is not None and change.si_code in (os.CLD_EXITED, os.CLD_KILLED, os.CLD_DUMPED)


def _registers(tid: int) -> Registers:
    ptrace_request(_GETREGS, tid, 0, ctypes.addressof(registers := Registers()))
    return registers


def _arriving(tid: int) -> bytes:
    ptrace_request(_GETSIGINFO, tid, 0, ctypes.addressof(info := ctypes.create_string_buffer(_SIGINFO_BYTES)))
    return info.raw


def _is_ignored(tid: int, signo: int) -> bool:
    """The kernel discards such a signal when it is sent, unless its receiver is traced."""
    if _registers(tid).orig_rax == WORD:
        return False  # it has interrupted no system call, so it makes no difference
    status = read_status(tid)
    ignored = int(status["SigIgn"], 16) | _IGNORED_BY_DEFAULT & ~int(status["SigCgt"], 16)
    return bool(ignored >> signo - 1 & 1)
