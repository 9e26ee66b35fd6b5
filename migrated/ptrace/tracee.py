"""Control one thread with ptrace: stop it, read and set its state, inject system calls, detach.

A thread is *prepared* between `Tracee.prepare` and `Tracee.put_back`: its registers are saved, its signals are blocked,
and system calls can be injected. By default they use a `syscall` instruction in the thread's vdso or other code, so
its memory is not changed.

All calls on a Tracee must come from the thread that created it. The traced thread may exit at any moment, and every
method then raises ProcessGone. Every wait has a deadline.
"""

import contextlib
import ctypes
import errno
import os
import signal
import struct
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Protocol

from migrated.core import xsave
from migrated.core.errors import ProcessGone
from migrated.core.rseq_area import FLAGS_OFFSET, NO_FLAGS, ORIGINAL_BYTES
from migrated.core.syscall_rules import PASS_MARK
from migrated.core.x86 import ALL_SIGNALS, ERESTARTNOHAND, WORD, Call, Registers
from migrated.images.processes import signal_number
from migrated.images.syscall_restart import INTERRUPTED_BY_STOPS
from migrated.linux.cpuid import this_processor
from migrated.linux.libc import libc
from migrated.probe.maps import read_layout, read_status, vdso_of
from migrated.ptrace.rseq import address_to_resume
from omprotocol.timeouts import scaled

_CONT, _SINGLESTEP, _GETREGS, _SETREGS, _DETACH, _SYSCALL = 7, 9, 12, 13, 17, 24
_SETOPTIONS, _GETEVENTMSG, _GETREGSET, _SETREGSET = 0x4200, 0x4201, 0x4204, 0x4205
_SEIZE, _INTERRUPT, _PEEKSIGINFO, _GETSIGMASK, _SETSIGMASK = 0x4206, 0x4207, 0x4209, 0x420A, 0x420B
_GET_SYSCALL_INFO, _GET_RSEQ_CONFIGURATION, _GET_USER_DISPATCH = 0x420E, 0x420F, 0x4211
_SYSCALL_INFO = struct.Struct("=B3xI16xI4x6Q")  # struct ptrace_syscall_info: stop, architecture, number, arguments
_AT_ENTRY, _X86_64, _I386, _X32 = 1, 0xC000003E, 0x40000003, 0x40000000
_EXECS = {(_X86_64, 59), (_X86_64, 322), (_X86_64, _X32 | 520), (_X86_64, _X32 | 545), (_I386, 11), (_I386, 358)}
_CLONES = {(_X86_64, abi | number) for abi in (0, _X32) for number in (56, 57, 58, 435)} | {
    (_I386, number) for number in (2, 120, 190, 435)
}
_O_TRACESYSGOOD, _O_TRACECLONE, _O_EXITKILL = 1, 8, 0x100000
_EVENT_CLONE, _EVENT_STOP = 3, 128
_SYSEMU = 31
_BUS_ADRERR = 2
_ILL_ILLOPN = 2
_NT_PRFPREG, _NT_X86_XSTATE = 2, 0x202
_XSTATE_BYTES_MAX = 65536
WAIT_ALL = 0x40000000
_SIGINFO_BYTES = 128
_PEEK_SHARED = 1
_USER_CS = 0x33
_RSEQ_UNREGISTER = 1
_TRAP = 1 << signal.SIGTRAP - 1
_FAULTS = _TRAP | sum(1 << signo - 1 for signo in (signal.SIGILL, signal.SIGBUS, signal.SIGFPE, signal.SIGSEGV))
_BRIEFLY_S = 0.0001
SYSCALL_INSTRUCTION = b"\x0f\x05"
# A stopped thread performs an injected call at once; what takes longer is a hung file system.
CALL_TIMEOUT_S = scaled(20.0)
_REAP_TIMEOUT_S = scaled(2.0)


class ThreadLender(Protocol):
    """A tracer in this process that keeps its threads.  A Tracee borrows such a thread, and gives it back."""

    def has(self, tid: int) -> bool:
        """Whether it traces the thread."""

    def run[Result](self, work: Callable[[], Result]) -> Result:
        """Call `work` in the tracing thread, from any thread.  The remaining methods must be called in this way."""

    def catch_up(self) -> int:
        """Handle the stops that are waiting, which may tell of new threads."""

    def borrow(self, tid: int) -> int:
        """In place of PTRACE_SEIZE.  Raises ProcessGone, PermissionError."""

    def filter_stop(self, tid: int, status: int) -> int:
        """Take note of a stop that the borrower has not asked for, and return the signal to deliver."""

    def give_back(self, tid: int, signo: int) -> int:
        """In place of PTRACE_DETACH.  Raises ProcessGone if the thread is not stopped."""


_lender: ThreadLender | None = None


def lend_threads(lender: ThreadLender) -> None:
    """Have every Tracee of this process go through `lender` for the threads that it has."""
    global _lender
    _lender = lender


def let_lender_catch_up() -> None:
    """Call this before seizing a tree, so that the lender knows all threads that the kernel has attached for it."""
    if _lender is not None:
        _lender.run(_lender.catch_up)


def ptrace_request(request: int, tid: int, address: int = 0, data: int = 0) -> int:
    """ptrace(2).  Raises ProcessGone if the thread is not a stopped tracee, OSError."""
    ctypes.set_errno(0)
    result: int = libc.ptrace(request, tid, address, data)
    number = ctypes.get_errno()
    if result < 0 and number:
        if number == errno.ESRCH:
            raise ProcessGone(tid)
        raise OSError(number, f"ptrace {request:#x} of {tid}: {os.strerror(number)}")
    return result


def _ptrace(request: int, tid: int, address: int = 0, data: int = 0) -> int:
    if _lender is None or not _lender.has(tid):
        return ptrace_request(request, tid, address, data)
    if request == _SEIZE:
        return _lender.run(partial(_lender.borrow, tid))
    if request == _DETACH:
        return _lender.run(partial(_lender.give_back, tid, data))
    return _lender.run(partial(ptrace_request, request, tid, address, data))


def is_repeatable_fault(siginfo: bytes) -> bool:
    """Whether this signal is the processor's, for an unknown instruction or for a page beyond the end of a file."""
    return struct.unpack_from("=i4xi", siginfo) in ((signal.SIGILL, _ILL_ILLOPN), (signal.SIGBUS, _BUS_ADRERR))


def raw_syscall(number: int, *arguments: int) -> int:
    """Perform a raw system call in this process and return its result. Raises OSError."""
    result: int = libc.syscall(ctypes.c_long(number), *(ctypes.c_long(value) for value in arguments))
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, f"system call {number}: {os.strerror(code)}")
    return result


def _stop_signal(event_stop: int) -> int:
    return 0 if os.WSTOPSIG(event_stop) == signal.SIGTRAP else os.WSTOPSIG(event_stop)


class InjectedCallFailed(OSError):
    """A system call injected into the tracee returned an error."""


class Rseq:
    """A thread's restartable-sequence registration; `address` 0 means none."""

    def __init__(self, address: int, size: int, signature: int) -> None:
        self.address, self.size, self.signature = address, size, signature


class Tracee:
    """One thread attached with PTRACE_SEIZE. Call `stop` first and `detach` last."""

    def __init__(self, tid: int, *, die_with_us: bool = False) -> None:
        """Seize the thread without stopping it. For `die_with_us` see that method.

        Raises ProcessGone, PermissionError.
        """
        _ptrace(_SEIZE, tid, 0, _O_TRACESYSGOOD | _O_TRACECLONE | (_O_EXITKILL if die_with_us else 0))
        self._begin(tid)

    def _begin(self, tid: int) -> None:
        self.tid = tid
        self.stopped = False
        self.stop_signal = 0
        """The signal that has put its process into group-stop, or 0; as of the last ptrace stop or injected call."""
        self.swallowed: list[int] = []
        self.saved: Registers | None = None
        self.saved_mask = 0
        self._site = 0
        self.main_thread: Tracee | None = None
        """That of its process, if they were seized together.  It spares `prepare` a search for each thread."""
        self._memory = -1
        self._cloned_tid = 0

    @classmethod
    def adopt(cls, tid: int) -> Tracee:
        """Wrap a new thread that the kernel has attached (PTRACE_O_TRACECLONE); it stops at its first instruction."""
        tracee = cls.__new__(cls)
        tracee._begin(tid)
        tracee._wait_event_stop(time.monotonic() + CALL_TIMEOUT_S)
        return tracee

    def die_with_us(self) -> None:
        """Have the kernel kill the process if the tracer dies before detaching: it must not run half restored."""
        _ptrace(_SETOPTIONS, self.tid, 0, _O_TRACESYSGOOD | _O_TRACECLONE | _O_EXITKILL)

    def interrupt(self) -> None:
        """Ask the thread to stop (a frozen thread stops when it is thawed)."""
        _ptrace(_INTERRUPT, self.tid)

    def wait_stopped(self, timeout_s: float = CALL_TIMEOUT_S) -> None:
        """Wait for the stop asked for by `interrupt`. Raises TimeoutError, ProcessGone."""
        self._wait_event_stop(time.monotonic() + timeout_s)

    def stop(self, timeout_s: float = CALL_TIMEOUT_S) -> None:
        """Stop the thread without a signal. Raises TimeoutError, ProcessGone."""
        self.interrupt()
        self.wait_stopped(timeout_s)

    def _wait(self, deadline: float) -> int:
        pause_s = 0.0
        while True:
            try:
                tid, status = os.waitpid(self.tid, WAIT_ALL | os.WNOHANG)
            except ChildProcessError as error:
                raise ProcessGone(self.tid) from error
            if tid:
                if not os.WIFSTOPPED(status):
                    raise ProcessGone(self.tid)
                return status
            if time.monotonic() > deadline:
                raise TimeoutError(f"thread {self.tid} did not stop")
            # Start polling without a delay: an injected call takes microseconds.
            time.sleep(pause_s)
            pause_s = min(pause_s + 0.00005, 0.005)

    def _wait_event_stop(self, deadline: float) -> None:
        while True:
            status = self._wait(deadline)
            lender = _lender if _lender is not None and _lender.has(self.tid) else None
            if status >> 16 == _EVENT_STOP and lender is not None and self._has_pending_fault():
                _ptrace(_CONT, self.tid)  # to the stop for its fault, which must not stay pending
            elif status >> 16 == _EVENT_STOP:
                self.stopped, self.stop_signal = True, _stop_signal(status)
                return
            else:
                received = 0 if status >> 16 else os.WSTOPSIG(status)
                if lender is not None:
                    received = lender.run(partial(lender.filter_stop, self.tid, status))
                self.interrupt()  # any stop ends the earlier request
                _ptrace(_CONT, self.tid, 0, received)

    def _has_pending_fault(self) -> bool:
        return any(map(is_repeatable_fault, self.pending(shared=False)))

    def registers(self) -> Registers:
        """The general registers."""
        registers = Registers()
        _ptrace(_GETREGS, self.tid, 0, ctypes.addressof(registers))
        return registers

    @property
    def is_64_bit(self) -> bool:
        """Whether the stopped thread runs x86-64 code, which injected calls require."""
        return self.registers().cs == _USER_CS

    def set_registers(self, registers: Registers) -> None:
        """Set the general registers."""
        _ptrace(_SETREGS, self.tid, 0, ctypes.addressof(registers))

    def xstate(self) -> bytes:
        """Return the FPU and vector registers in this processor's XSAVE layout, or FXSAVE if it has no XSAVE."""
        buffer = ctypes.create_string_buffer(_XSTATE_BYTES_MAX)
        vector = (ctypes.c_ulong * 2)(ctypes.addressof(buffer), _XSTATE_BYTES_MAX)
        try:
            _ptrace(_GETREGSET, self.tid, _NT_X86_XSTATE, ctypes.addressof(vector))
        except OSError as error:
            if error.errno != errno.ENODEV:
                raise
            _ptrace(_GETREGSET, self.tid, _NT_PRFPREG, ctypes.addressof(vector))
        return buffer.raw[: vector[1]]

    def set_xstate(self, state: bytes, layout: xsave.XsaveLayout = ()) -> None:
        """Set the registers that `xstate` returned on a processor with `layout` (see core/xsave.py). Raises OSError."""
        state = xsave.converted(state, self.xstate(), layout, this_processor().xsave)
        buffer = ctypes.create_string_buffer(state, len(state))
        vector = (ctypes.c_ulong * 2)(ctypes.addressof(buffer), len(state))
        kind = _NT_PRFPREG if len(state) == xsave.FXSAVE_BYTES else _NT_X86_XSTATE
        _ptrace(_SETREGSET, self.tid, kind, ctypes.addressof(vector))

    def mask(self) -> int:
        """The blocked signals; bit 0 is signal 1."""
        value = ctypes.c_ulong()
        _ptrace(_GETSIGMASK, self.tid, 8, ctypes.addressof(value))
        return value.value

    def set_mask(self, mask: int) -> None:
        """Set the blocked signals."""
        value = ctypes.c_ulong(mask)
        _ptrace(_SETSIGMASK, self.tid, 8, ctypes.addressof(value))

    def rseq(self) -> Rseq:
        """The thread's rseq registration."""
        buffer = ctypes.create_string_buffer(24)
        try:
            _ptrace(_GET_RSEQ_CONFIGURATION, self.tid, 24, ctypes.addressof(buffer))
        except OSError:  # a kernel built without CONFIG_RSEQ
            return Rseq(0, 0, 0)
        return Rseq(*struct.unpack("QII", buffer.raw[:16]))

    def dispatches_calls(self) -> bool:
        """Whether the thread has switched on syscall user dispatch.  False before Linux 6.4, which does not tell."""
        settings = (ctypes.c_ulong * 4)()  # struct ptrace_sud_config, which begins with the mode
        try:
            _ptrace(_GET_USER_DISPATCH, self.tid, ctypes.sizeof(settings), ctypes.addressof(settings))
        except OSError:
            return False
        return bool(settings[0])

    def pending(self, shared: bool) -> list[bytes]:
        """siginfo (128 bytes each) of the signals queued for the process (`shared`) or this thread, in order."""
        found: list[bytes] = []
        while True:
            request = ctypes.create_string_buffer(struct.pack("QIi", len(found), _PEEK_SHARED if shared else 0, 32), 16)
            buffer = ctypes.create_string_buffer(_SIGINFO_BYTES * 32)
            count = _ptrace(_PEEKSIGINFO, self.tid, ctypes.addressof(request), ctypes.addressof(buffer))
            raw = buffer.raw
            found += [raw[i * _SIGINFO_BYTES : (i + 1) * _SIGINFO_BYTES] for i in range(count)]
            if count < 32:
                return found

    def read(self, address: int, size: int) -> bytes:
        """Read memory, whatever its protection. Raises OSError where nothing is mapped."""
        try:
            return self._in_tracing_thread(partial(os.pread, self._open_memory(), size, address))
        except OSError as error:
            raise self._with_address(error, address, size) from error

    def write(self, address: int, data: bytes) -> None:
        """Write memory, whatever its protection. Raises OSError, ProcessGone."""
        done = 0
        while done < len(data):
            try:
                count = self._in_tracing_thread(partial(os.pwrite, self._open_memory(), data[done:], address + done))
            except OSError as error:
                raise self._with_address(error, address + done, len(data) - done) from error
            if count == 0:
                raise ProcessGone(self.tid)  # a write to a dead process returns 0, not an error
            done += count

    def _in_tracing_thread[Result](self, access: Callable[[], Result]) -> Result:
        """Call `access` in the only thread that may ignore page protections on any kernel."""
        return _lender.run(access) if _lender is not None and _lender.has(self.tid) else access()

    def _with_address(self, error: OSError, address: int, size: int) -> OSError:
        return OSError(error.errno, f"{error.strerror} at {address:#x}, {size} bytes of {self.tid}")

    def _open_memory(self) -> int:
        if self._memory < 0:
            try:
                self._memory = os.open(f"/proc/{self.tid}/mem", os.O_RDWR | os.O_CLOEXEC)
            except FileNotFoundError as error:
                raise ProcessGone(self.tid) from error
        return self._memory

    @property
    def site(self) -> int:
        """Address of the `syscall` instruction that `call` uses."""
        return self._site

    def move_site(self) -> None:
        """Inject further calls through a `syscall` instruction outside the mapping of the one given to `prepare`."""
        self._site = self._find_site(avoided=self._site)

    def prepare(self, site: int = 0) -> None:
        """Make the stopped thread ready for `call`: save its registers and signal mask, and block all signals.

        `site`: address of a `syscall` instruction, or 0 to search for one. Raises OSError if none is found.
        """
        self.saved, self.saved_mask = self._registers_to_resume(), self.mask()
        self.set_mask(ALL_SIGNALS)
        self._site = site or self._main_threads_site() or self._find_site()

    def _main_threads_site(self) -> int:
        """0 if the main thread has none, or its instruction is gone."""
        main = self.main_thread
        with contextlib.suppress(OSError):  # it has been unmapped
            if main is not None and main.site and main.read(main.site, len(SYSCALL_INSTRUCTION)) == SYSCALL_INSTRUCTION:
                return main.site
        return 0

    def _registers_to_resume(self) -> Registers:
        """Return the registers with any rseq critical section aborted, before an injected call clears `rseq_cs`."""
        registers = self.registers()
        leave_critical_section(self, registers, self.rseq())
        return registers

    def _find_site(self, avoided: int = -1) -> int:
        """Search the vdso, or other code if the process has unmapped that."""
        layout = read_layout(self.tid)
        vdso = vdso_of(layout)
        others = (one for one in layout if "x" in one.flags and not one.start <= avoided < one.end)
        for code in others if vdso is None else [vdso]:
            if (offset := self.read(code.start, code.end - code.start).find(SYSCALL_INSTRUCTION)) >= 0:
                return code.start + offset
        raise OSError(errno.ENOEXEC, f"no system call instruction in {self.tid}")

    def call(self, number: Call, *arguments: int) -> int:
        """Have the thread perform a system call; return its result. Raises InjectedCallFailed, ProcessGone."""
        self._enter(number, arguments)
        self._step()
        result = self.registers().rax
        if result > WORD - 4095:
            code = WORD + 1 - result
            raise InjectedCallFailed(code, f"{number.name} by {self.tid}: {os.strerror(code)}")
        return result

    def deliver_stop(self, signo: int) -> None:
        """Deliver the stop signal `signo` to the prepared main thread. Its process stops, and it remains traced."""
        os.kill(self.tid, signo)
        self.set_mask(ALL_SIGNALS & ~(1 << (signo - 1)))
        self._enter(Call.GETPID, (), signo)
        self._step()
        self.set_mask(ALL_SIGNALS)

    def step_out_of(self, start: int, end: int) -> None:
        """Run the prepared thread until it has left the address range from `start` to `end`.

        It may run further, but makes no system call outside the range. Raises ProcessGone, TimeoutError.

        Single-stepping alone never gets through the vdso, which rereads the clock whenever a tick falls between two of
        its instructions. A thread that is found looping therefore runs at full speed for a moment.
        """
        deadline = time.monotonic() + CALL_TIMEOUT_S
        may_step = self.may_step()
        visited: set[int] = set()
        try:
            while start <= (address := self.registers().rip) < end:
                if time.monotonic() > deadline:
                    raise TimeoutError(f"thread {self.tid} does not leave the vdso")
                if self.read(address, len(SYSCALL_INSTRUCTION)) == SYSCALL_INSTRUCTION:
                    self.set_mask(ALL_SIGNALS)
                    self._step()  # into the call
                    self._step()  # and out of it
                    visited.clear()
                elif may_step and address not in visited:
                    visited.add(address)
                    self._single_step(deadline)
                else:
                    visited.clear()
                    self._run_briefly(deadline)
        finally:
            self.saved = self._registers_to_resume()
            self.set_mask(ALL_SIGNALS)

    def step(self) -> None:
        """Run one instruction of the prepared thread, from `saved`, and update `saved`.  It must not block.

        Ask `may_step` first.  Raises ProcessGone, TimeoutError.
        """
        assert self.saved is not None
        self.set_registers(self.saved)
        try:
            if self.read(self.saved.rip, len(SYSCALL_INSTRUCTION)) == SYSCALL_INSTRUCTION:
                self._step()  # into the call
                self._step()  # and out of it
            else:
                self._single_step(time.monotonic() + CALL_TIMEOUT_S)
        finally:
            self.saved = self._registers_to_resume()
            self.set_mask(ALL_SIGNALS)

    def run_to_call(self) -> None:
        """Run the stopped thread, unprepared, to the next entry or exit of a system call.  Raises like `step`."""
        self._step()

    def may_step(self) -> bool:
        """Whether a single step would go unnoticed: the kernel resets an ignored SIGTRAP, and merges a pending one."""
        status = read_status(self.tid)
        return not any(int(status[name], 16) & _TRAP for name in ("SigIgn", "SigPnd", "ShdPnd"))

    def _single_step(self, deadline: float) -> None:
        self.set_mask((self.saved_mask | ~_FAULTS) & ~_TRAP & ALL_SIGNALS)
        while True:
            _ptrace(_SINGLESTEP, self.tid)
            if (status := self._wait(deadline)) >> 16 != _EVENT_STOP:
                break
            self.stop_signal = _stop_signal(status)  # the trap of the step may still be pending
        if os.WSTOPSIG(status) != signal.SIGTRAP:
            self._settle(status, deadline)

    def _run_briefly(self, deadline: float) -> None:
        """Let the thread run for a moment, at most up to its next system call."""
        self.set_mask((self.saved_mask | ~_FAULTS) & ALL_SIGNALS)
        _ptrace(_SYSEMU, self.tid)
        time.sleep(_BRIEFLY_S)
        self.interrupt()
        self._settle(self._wait(deadline), deadline)

    def _settle(self, status: int, deadline: float) -> None:
        """Go from the stop with wait status `status` to a PTRACE_INTERRUPT stop, without running an instruction."""
        self.set_mask(ALL_SIGNALS)
        while status >> 16 != _EVENT_STOP:
            received = os.WSTOPSIG(status)
            if received == signal.SIGTRAP | 0x80:  # skipped by PTRACE_SYSEMU: rewind to repeat the call
                registers = self.registers()
                registers.rip -= len(SYSCALL_INSTRUCTION)
                registers.rax, registers.orig_rax = registers.orig_rax, WORD
                self.set_registers(registers)
                received = 0
            elif received == signal.SIGSTOP:
                self.swallowed.append(received)
                received = 0
            self.interrupt()
            _ptrace(_CONT, self.tid, 0, received)  # a signal that is blocked by now is queued again
            status = self._wait(deadline)
        self.stop_signal = _stop_signal(status)

    def leave(self, number: Call, *arguments: int) -> None:
        """Inject a system call that does not return, such as exit, and detach once the thread has entered it."""
        self._enter(number, arguments)
        self.detach()

    def leave_traced(self, number: Call, *arguments: int) -> None:
        """Like `leave`, but keep tracing the thread.  It then stays a zombie until this process waits for it."""
        self._enter(number, arguments)
        self.close()
        _ptrace(_CONT, self.tid)

    def clone(self, flags: int, within: contextlib.AbstractContextManager[None] | None = None) -> Tracee:
        """Inject clone(2) and return the new task, stopped before its first instruction with the same registers.

        `within` is entered for the call only, not for the wait until the new task has stopped.
        """
        self._cloned_tid = 0
        with within or contextlib.nullcontext():
            tid = self.call(Call.CLONE, flags, 0, 0, 0, 0)
        # The tracee may be in another PID namespace; the clone event gave the ID in the tracer's.
        return Tracee.adopt(self._cloned_tid or tid)

    @contextlib.contextmanager
    def temporary_child(self, flags: int) -> Iterator[Tracee]:
        """A prepared child from `clone` with these flags, which runs no code of its own and is reaped afterwards."""
        child = self.clone(flags)
        try:
            child.prepare(self.site)
            yield child
        finally:
            self.discard_child(child)

    def discard_child(self, child: Tracee) -> None:
        """Kill and reap a process that `clone` has created."""
        os.kill(child.tid, signal.SIGKILL)
        child.detach()
        self.reap(child.tid)

    def reap(self, child: int, options: int = 0) -> None:
        """Inject wait4(2) for `child`, which the kernel may have reaped already if the process ignores SIGCHLD.

        That holds even for a child without an exit signal, once either process has made an execve(2).
        """
        try:
            self.call(Call.WAIT4, child, 0, options | WAIT_ALL, 0)
        except InjectedCallFailed as error:
            if error.errno != errno.ECHILD:
                raise

    def _enter(self, number: Call, arguments: tuple[int, ...], delivered: int = 0) -> None:
        assert self.saved is not None
        registers = self.saved.copy()
        registers.rip, registers.rax, registers.orig_rax = self._site, int(number), WORD
        # No injected call but mmap(2) reads its sixth argument.
        values = [value & WORD for value in (*arguments, *(0, 0, 0, 0, 0, PASS_MARK)[len(arguments) :])]
        registers.rdi, registers.rsi, registers.rdx, registers.r10, registers.r8, registers.r9 = values
        self.set_registers(registers)
        self._step(delivered)
        self._forbid_other_exec_or_clone(number, values)

    def _forbid_other_exec_or_clone(self, injected: Call, values: list[int]) -> None:
        """Kill a thread that enters an execve(2) or clone(2) other than the injected call.  Its user can change code.

        It would get the privileges of a set-user-ID file, and then registers and memory of the user's choice from us.
        So would a new thread, which takes over the PID with its execve.
        """
        info = ctypes.create_string_buffer(_SYSCALL_INFO.size)
        _ptrace(_GET_SYSCALL_INFO, self.tid, _SYSCALL_INFO.size, ctypes.addressof(info))
        stop, architecture, number, *arguments = _SYSCALL_INFO.unpack(info.raw)
        is_injected = (architecture, number, arguments) == (_X86_64, injected, values)
        if stop == _AT_ENTRY and not is_injected and (architecture, number) in _EXECS | _CLONES:
            os.kill(self.tid, signal.SIGKILL)
            raise ProcessGone(self.tid)

    def _step(self, delivered: int = 0) -> None:
        _ptrace(_SYSCALL, self.tid)
        deadline = time.monotonic() + CALL_TIMEOUT_S
        while True:
            status = self._wait(deadline)
            received, event = os.WSTOPSIG(status), status >> 16
            if received == signal.SIGTRAP | 0x80:
                return
            if event == _EVENT_CLONE:
                message = ctypes.c_ulong()
                _ptrace(_GETEVENTMSG, self.tid, 0, ctypes.addressof(message))
                self._cloned_tid = message.value
            elif event == _EVENT_STOP:
                self.stop_signal = _stop_signal(status)
            elif event == 0 and received == signal.SIGSTOP != delivered and not self.stop_signal:
                # SIGSTOP cannot be blocked: keep it for the caller, which sends it again after the detach.
                self.swallowed.append(received)
            _ptrace(_SYSCALL, self.tid, 0, delivered if event == 0 and received == delivered else 0)

    def unregister_rseq(self, rseq: Rseq) -> None:
        """Unregister the thread's rseq area, so that the kernel does not write to memory that is dropped."""
        if rseq.address:
            self.call(Call.RSEQ, rseq.address, rseq.size, _RSEQ_UNREGISTER, rseq.signature)

    def register_rseq(self, rseq: Rseq) -> None:
        """Register an rseq area for the thread; the inverse of `unregister_rseq`."""
        if rseq.size > ORIGINAL_BYTES:  # see Feature.RSEQ_FLAGS
            self.write(rseq.address + FLAGS_OFFSET, NO_FLAGS)
        if rseq.address:
            self.call(Call.RSEQ, rseq.address, rseq.size, 0, rseq.signature)

    def put_back(self) -> None:
        """Undo `prepare`: restore the saved registers and signal mask.

        The kernel then restarts an interrupted system call, including one that failed only because of the stop.
        """
        if self.saved is not None:
            registers = self.saved.copy()
            if registers.rax == WORD + 1 - errno.EINTR and registers.orig_rax in INTERRUPTED_BY_STOPS:
                registers.rax = WORD + 1 - ERESTARTNOHAND
            self.set_registers(registers)
            self.set_mask(self.saved_mask)

    def repeat_stop(self) -> None:
        """Send a SIGSTOP again that was intercepted while it was traced, unless a SIGCONT has arrived since."""
        with contextlib.suppress(ProcessGone, ProcessLookupError):
            if self.swallowed and signal.SIGCONT not in map(signal_number, self.pending(shared=True)):
                os.kill(self.tid, signal.SIGSTOP)

    def detach(self) -> None:
        """Detach from the thread and close its memory descriptor. Never raises for a dead thread."""
        self.close()
        try:
            _ptrace(_DETACH, self.tid)
        except ProcessGone:
            self._detach_late()

    def _detach_late(self) -> None:
        """Wait briefly for the thread to stop, and detach. If it has died, reap it so that its parent is notified."""
        deadline = time.monotonic() + _REAP_TIMEOUT_S
        while time.monotonic() < deadline:
            try:
                tid, status = os.waitpid(self.tid, WAIT_ALL | os.WNOHANG)
            except ChildProcessError:
                return
            if tid and not os.WIFSTOPPED(status):
                return
            if tid:
                with contextlib.suppress(ProcessGone):
                    _ptrace(_DETACH, self.tid)
                    return
            time.sleep(0.001)

    def close(self) -> None:
        """Close the descriptor of /proc/TID/mem."""
        if self._memory >= 0:
            os.close(self._memory)
            self._memory = -1


class PatientTracee(Tracee):
    """A thread that may be frozen at any time, as a guest is for as long as home is unreachable.

    Its waits have no deadline, because it must not be left in the middle of an injected call.
    """

    def _wait(self, deadline: float) -> int:
        try:
            _, status = os.waitpid(self.tid, WAIT_ALL)
        except ChildProcessError as error:
            raise ProcessGone(self.tid) from error
        if not os.WIFSTOPPED(status):
            raise ProcessGone(self.tid)
        return status


def leave_critical_section(tracee: Tracee, registers: Registers, rseq: Rseq) -> None:
    """Set `registers.rip` to the abort address if the thread is inside a restartable sequence."""
    registers.rip = address_to_resume(tracee.read, rseq.address, registers.rip)
