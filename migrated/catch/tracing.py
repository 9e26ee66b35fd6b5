"""ptrace for a process with one thread, with waits that do not block the event loop.

`migrated.ptrace.tracee` polls for each stop, which suits a shim with one job.  A catcher or a placer has many, and on
an overloaded node each may need milliseconds to stop.  The tracer is a thread: the main thread for a `Traced`.
"""

import asyncio
import contextlib
import ctypes
import errno
import os
import signal
from collections.abc import Callable
from typing import ClassVar, Final, NamedTuple

from migrated.core.errors import ProcessGone
from migrated.core.x86 import Registers
from migrated.linux.libc import libc
from migrated.ptrace.child_events import on_child_event

_CONT, _GETREGS, _SETREGS, _DETACH, _SYSCALL = 7, 12, 13, 17, 24
_SETOPTIONS, _GETSIGINFO, _SEIZE, _INTERRUPT, _LISTEN = 0x4200, 0x4202, 0x4206, 0x4207, 0x4208
_GETSIGMASK, _SETSIGMASK = 0x420A, 0x420B
_O_TRACESYSGOOD, _O_TRACEEXEC, _O_TRACEEXIT, _O_EXITKILL = 1, 0x10, 0x40, 0x100000
_EVENT_EXEC, _EVENT_EXIT, _EVENT_STOP = 4, 6, 128
_WAIT_ALL: Final = 0x40000000
_PEEK: Final = os.WEXITED | os.WNOHANG | os.WNOWAIT | _WAIT_ALL
"""For waitid(2), which also reports the stops of a tracee without being asked."""
_STOPPED: Final = 0x7F
_SIGINFO_BYTES: Final = 128


class PtraceStop(NamedTuple):
    """A stop of a traced process, by its wait status."""

    status: int

    @property
    def is_call(self) -> bool:
        """Whether it is entering or leaving a system call."""
        return os.WSTOPSIG(self.status) == signal.SIGTRAP | 0x80

    @property
    def is_exec(self) -> bool:
        """Whether it has loaded a new program, and is still inside execve(2)."""
        return self.status >> 16 == _EVENT_EXEC

    @property
    def arriving(self) -> int:
        """The signal that is about to be delivered, or 0."""
        return 0 if self.status >> 16 or self.is_call else os.WSTOPSIG(self.status)

    @property
    def stopped_by(self) -> int:
        """The signal that has stopped the process in its parent's eyes, or 0."""
        signo = os.WSTOPSIG(self.status)
        return signo if self.status >> 16 == _EVENT_STOP and signo != signal.SIGTRAP else 0


class SeizedProcess:
    """One seized process.  Only the thread that has made it may use it.  Every method raises ProcessGone if it died."""

    def __init__(
        self, pid: int, *, dies_with_us: bool = False, stops_at_exec: bool = False, stops_at_exit: bool = False
    ) -> None:
        """Seize the process without stopping it.  Raises PermissionError if it has a tracer.

        Blocks while the process is inside execve(2) and has not yet replaced its memory.
        """
        self.pid = pid
        options = (_O_EXITKILL if dies_with_us else 0) | (_O_TRACEEXEC if stops_at_exec else 0)
        self._request(_SEIZE, 0, _O_TRACESYSGOOD | options | (_O_TRACEEXIT if stops_at_exit else 0))

    def wait_for_stop(self) -> PtraceStop:
        """Block until it stops.  If it dies instead, its parent is told."""
        if not os.WIFSTOPPED(status := os.waitpid(self.pid, _WAIT_ALL)[1]):
            raise ProcessGone(self.pid)
        return PtraceStop(status)

    def interrupt(self) -> None:
        """Cause a stop."""
        self._request(_INTERRUPT)

    def resume(self, signo: int = 0) -> None:
        """End a stop.  `signo`: the arriving signal, if it is to be delivered."""
        self._request(_CONT, 0, signo)

    def keep_stopped(self) -> None:
        """End a stop that has `stopped_by`, and leave the process stopped until SIGCONT."""
        self._request(_LISTEN)

    def detach(self, signo: int = 0) -> None:
        """End a stop and the tracing."""
        self._request(_DETACH, 0, signo)

    def die_with_us(self) -> None:
        """Have the kernel kill the stopped process when its tracer dies."""
        self._request(_SETOPTIONS, 0, _O_TRACESYSGOOD | _O_EXITKILL)

    def registers(self) -> Registers:
        """The general registers of the stopped process."""
        registers = Registers()
        self._request(_GETREGS, 0, ctypes.addressof(registers))
        return registers

    def set_registers(self, registers: Registers) -> None:
        """Set them."""
        self._request(_SETREGS, 0, ctypes.addressof(registers))

    def mask(self) -> int:
        """Its blocked signals; bit 0 is signal 1."""
        mask = ctypes.c_uint64()
        self._request(_GETSIGMASK, 8, ctypes.addressof(mask))
        return mask.value

    def set_mask(self, blocked: int) -> None:
        """Set them."""
        mask = ctypes.c_uint64(blocked)
        self._request(_SETSIGMASK, 8, ctypes.addressof(mask))

    def siginfo(self) -> bytes:
        """The siginfo of the arriving signal."""
        info = ctypes.create_string_buffer(_SIGINFO_BYTES)
        self._request(_GETSIGINFO, 0, ctypes.addressof(info))
        return info.raw

    def _request(self, request: int, address: int = 0, data: int = 0) -> None:
        if libc.ptrace(request, self.pid, address, data) < 0:
            if (number := ctypes.get_errno()) == errno.ESRCH:
                raise ProcessGone(self.pid)
            raise OSError(number, f"ptrace {request:#x} of {self.pid}: {os.strerror(number)}")


class Traced(SeizedProcess):
    """A process whose stops the event loop waits for.

    A stop that `stop` or `step` waits for goes to them, any other to `on_stop`.  `on_death` is called once, before the
    parent is told; if it returns True, it must do that itself by waiting for the process.  With `stops_at_exit`,
    `on_exit` is called before that, while its children are still its own.
    """

    _all: ClassVar[dict[int, Traced]] = {}

    def __init__(self, pid: int, *, dies_with_us: bool = False, stops_at_exit: bool = False) -> None:
        """Seize the process without stopping it.  Raises PermissionError if it has a tracer."""
        self.on_stop: Callable[[PtraceStop], None] = lambda _stop: None
        self.on_exit: Callable[[], None] = lambda: None
        self.on_death: Callable[[], bool | None] = lambda: None
        self._awaited: asyncio.Future[PtraceStop] | None = None
        self.listen_for_stops()
        super().__init__(pid, dies_with_us=dies_with_us, stops_at_exit=stops_at_exit)
        self._all[pid] = self

    @classmethod
    def listen_for_stops(cls) -> None:
        """Take over SIGCHLD in the running loop, unless that has been done."""
        on_child_event(cls._collect)

    @classmethod
    def _collect(cls) -> None:
        """Ask the kernel which process has changed: asking about each one would cost in proportion to the jobs."""
        with contextlib.suppress(ChildProcessError):
            while (changed := os.waitid(os.P_ALL, 0, _PEEK)) is not None and changed.si_pid in cls._all:
                cls._all[changed.si_pid]._poll()
            if changed is None:
                return
        for traced in list(cls._all.values()):  # a child or tracee that is not ours hides those behind it
            traced._poll()

    def _poll(self) -> None:
        try:
            if (changed := os.waitid(os.P_PID, self.pid, _PEEK)) is None:
                return
            if changed.si_code == os.CLD_TRAPPED:
                os.waitid(os.P_PID, self.pid, os.WSTOPPED | os.WNOHANG | _WAIT_ALL)  # never reaps it
        except ChildProcessError:
            changed = None
        if changed is None or changed.si_code != os.CLD_TRAPPED:
            self._died()
        elif (status := changed.si_status << 8 | _STOPPED) >> 16 == _EVENT_EXIT:
            try:
                self.on_exit()
            finally:
                with contextlib.suppress(ProcessGone):
                    self.resume()
        else:
            self._stopped(status)

    def _take_awaited(self) -> asyncio.Future[PtraceStop] | None:
        awaited, self._awaited = self._awaited, None
        return None if awaited is None or awaited.cancelled() else awaited

    def _died(self) -> None:
        del self._all[self.pid]
        if (awaited := self._take_awaited()) is not None:
            awaited.set_exception(ProcessGone(self.pid))
        if not self.on_death():
            with contextlib.suppress(ChildProcessError):
                os.waitpid(self.pid, _WAIT_ALL | os.WNOHANG)

    def _stopped(self, status: int) -> None:
        if (awaited := self._take_awaited()) is not None:
            awaited.set_result(PtraceStop(status))
        else:
            with contextlib.suppress(ProcessGone):  # its death is the next change
                self.on_stop(PtraceStop(status))

    def stop(self) -> asyncio.Future[PtraceStop]:
        """Ask the process to stop, at once.  The first stop of any kind is the result."""
        self.interrupt()
        return self._next_stop()

    def step(self) -> asyncio.Future[PtraceStop]:
        """Let it run until it enters or leaves a system call."""
        self._request(_SYSCALL)
        return self._next_stop()

    def _next_stop(self) -> asyncio.Future[PtraceStop]:
        self._awaited = asyncio.get_running_loop().create_future()
        return self._awaited

    def detach(self, signo: int = 0) -> None:
        """End a stop and the tracing."""
        super().detach(signo)
        del self._all[self.pid]
