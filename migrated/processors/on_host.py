"""The tracing of a guest that has run on processors of another kind than this host's, or has dormant memory.

A thread that a process of the tree wants to trace is given up to it.  If the recall for an argument such as
-march=native fails, the process is killed.  An @FILE argument may hide such an argument, so it causes a recall too,
unless the job is placed.
"""

import contextlib
import os
import signal
import threading
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from migrated.core.errors import ProcessGone
from migrated.core.processor import native_argument
from migrated.core.recall import Cause
from migrated.core.x86 import ERESTARTNOINTR
from migrated.jail.interface import TreeJail
from migrated.linux.procfs import innermost_id
from migrated.linux.seccomp_notify import InterceptedCall, answer
from migrated.probe.maps import read_threads
from migrated.processors.tracer import TracerOwner, sigill_tracer
from migrated.ptrace.seize import release_all
from migrated.ptrace.short_transfers import repair_threads
from migrated.ptrace.tracee import WAIT_ALL, Tracee

PTRACE: Final = 101
_TRACEME, _ATTACHING = 0, (16, 0x4206)
AskHome = Callable[[int, Cause, str, Callable[[int], None]], None]
"""Requests a recall for a thread.  The callback gets an errno or 0 if home declines, ERESTARTNOINTR at a freeze."""


class GuestTracing(TracerOwner):
    """The tree in `jail`.  `memory_at_home`: see `Arrival`.  `is_foreign`: this processor may not be like home's."""

    def __init__(
        self,
        jail: TreeJail,
        ask_home: AskHome,
        memory_at_home: Callable[[int, int], str] | None,
        *,
        is_foreign: bool,
        is_placed: bool,
    ) -> None:
        self._jail, self._ask_home = jail, ask_home
        self._memory_at_home = memory_at_home
        self._is_foreign, self._is_placed = is_foreign, is_placed
        self._tracer = sigill_tracer()
        self._declined: set[tuple[int, int]] = set()

    def attach(self) -> None:
        """Trace the tree, which does not run.  Idempotent."""
        self._tracer.attach(self._jail.pids(), self)

    def detach_frozen(self, pids: list[int]) -> None:
        """Leave the frozen tree to CRIU.  See `SigillTracer.detach_frozen`."""
        self._tracer.detach_frozen(pids, self._jail)

    def reap_in_background(self) -> None:
        """The jail is about to be killed, which blocks until its tracer has collected the threads."""
        for tid in self._tracer.threads_of(self):
            self._tracer.forget(tid)
            threading.Thread(target=_reap, args=(tid,), daemon=True).start()

    def should_wait(self, tid: int, address: int) -> bool:
        def end(error: int) -> None:
            if error != ERESTARTNOINTR:
                self._declined.add((tid, address))

        if (tid, address) not in self._declined:
            self._ask_home(tid, Cause.INSTRUCTION, f"{address:#x}", end)
        if (tid, address) not in self._declined:
            return True
        self._declined.remove((tid, address))
        return False

    def waits_for_memory(self, tid: int, address: int) -> bool:
        if label := self._memory_at_home and self._memory_at_home(tid, address):
            self._ask_home(tid, Cause.SHARED_MEMORY, label, lambda _error: None)
        return bool(label)

    def started_program(self, pid: int) -> None:
        try:
            argument = native_argument(Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0"))
        except OSError:
            raise ProcessGone(pid) from None
        is_file = argument.startswith("@")  # a placed compiler passes its own such files to its children
        if argument and self._is_foreign and not (is_file and self._is_placed):
            self._tracer.hold(pid)
            cause, name = (Cause.PRECAUTION, f"read arguments from {argument}") if is_file else (Cause.NATIVE, argument)
            self._ask_home(pid, cause, name, partial(self._not_recalled, pid))

    def _not_recalled(self, pid: int, error: int) -> None:
        if error == ERESTARTNOINTR:
            return
        if error and self._tracer.has(pid):  # it would build for this host
            os.kill(pid, signal.SIGKILL)
        self._tracer.resume(pid)

    def make_way(self, listener: int, call: InterceptedCall) -> bool:
        """Stop tracing a thread that this call of ptrace(2) gives to a tracer in the tree.  True if it is answered.

        Such a call causes no recall, since the thread might be traced at home too, where no filter reports the call.
        """
        request = call.integer(0)
        tid = call.tid if request == _TRACEME else self._find(call.integer(1)) if request in _ATTACHING else 0
        if self._tracer.has(tid) and self._release(tid, listener, call):
            return True
        if tid:
            answer(listener, call, None)
        return bool(tid)

    def _release(self, tid: int, listener: int, call: InterceptedCall) -> bool:
        """True if the thread is the caller, whose call is then restarted."""
        with contextlib.suppress(ProcessGone, PermissionError, TimeoutError):
            tracee = Tracee(tid)
            try:
                tracee.interrupt()
                if tid == call.tid:
                    answer(listener, call, ERESTARTNOINTR)
                tracee.wait_stopped()
                repair_threads(tid, [tracee])
            finally:
                self._tracer.forget(tid)
                release_all([tracee])
            return tid == call.tid
        return False

    def _find(self, own_tid: int) -> int:
        for pid in self._jail.pids():
            with contextlib.suppress(ProcessGone, OSError):
                for tid in read_threads(pid):
                    if innermost_id(tid) == own_tid:
                        return tid
        return 0


def _reap(tid: int) -> None:
    with contextlib.suppress(ChildProcessError):
        while os.WIFSTOPPED(os.waitpid(tid, WAIT_ALL)[1]):
            pass
