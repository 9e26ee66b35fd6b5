"""A process that waits, untraced, between the end of its execve(2) and its first instruction.

It runs `_CODE` in place of its program.  The process itself carries all that is needed to undo that: a mark, its
deadline and its entry point in registers, and the overwritten bytes below its stack pointer.  So any catcher or placer
can release it, and since a process has one tracer at a time, only one of them does.  After each step here it either
runs its program unchanged or waits with the mark, so the tracer may die at any moment.

It has no signal handlers, so pause(2) never returns, and a signal acts as it would at its first instruction.
"""

import contextlib
import ctypes
import functools
import os
import struct
from collections.abc import Iterator
from typing import Final, NamedTuple

from migrated.catch.tracing import SeizedProcess, Traced
from migrated.core.errors import ProcessGone
from migrated.core.x86 import PAGE_BYTES, WORD, Call, Registers
from migrated.probe.relatives import PROXY_CHILD_NAME
from migrated.probe.status import auxv_value, read_auxv, read_syscall, state_of
from migrated.ptrace.tracee import WAIT_ALL

_WAIT: Final = bytes.fromhex(
    # Collect the state that survives execve(2), and that only the process itself can ask for.
    "488d7424e0"  #     lea    rsi, [rsp-32]
    "31ff"  #           xor    edi, edi
    "b8240000000f05"  # 1: getitimer(edi, rsi)
    "480b5e10"  #       or     rbx, [rsi+16]
    "480b5e18"  #       or     rbx, [rsi+24]
    "ffc783ff0375ea"  # if ++edi != 3 goto 1
    "b89d000000bf020000000f05"  # prctl(PR_GET_PDEATHSIG, rsi)
    "8b2e"  #           mov    ebp, [rsi]
    "b89d000000bf250000000f05"  # prctl(PR_GET_CHILD_SUBREAPER, rsi)
    "0b2e"  #           or     ebp, [rsi]
    "31f6"  #           xor    esi, esi
    "b89d000000bf1b0000000f05"  # prctl(PR_GET_SECUREBITS)
    "09c5"  #           or     ebp, eax
    "b89d000000bf420000000f05"  # prctl(PR_GET_MDWE), which fails before Linux 6.3
    "85c00f48c6"  #     if eax < 0: eax = 0
    "09c5"  #           or     ebp, eax
    # Wait, with the results and the mark as arguments, where /proc/PID/syscall shows them.
    "4889df"  #         mov    rdi, rbx
    "89ee"  #           mov    esi, ebp
    "4d89f0"  #         mov    r8, r14
    "4d89f9"  #         mov    r9, r15
    "b8220000000f05"  # 2: pause()
    "ebf7"  #           goto 2
)
_START_WITNESS: Final = bytes.fromhex(
    # See `migrated.catch.group_witness`.  rbx is the PID.
    "0f05"  #           clone(...)
    "85c07415"  #       if eax == 0 goto 3
    "b80e000000bf02000000488d35400000000f05"  # rt_sigprocmask(SIG_SETMASK, empty)
    "ebdc"  #           goto 2
    "b89d000000bf01000000be090000000f05"  # 3: prctl(PR_SET_PDEATHSIG, SIGKILL)
    "b86e0000000f05"  # getppid()
    "39d87517"  #       if eax != ebx goto 4
    "b89d000000bf0f000000488d35170000000f05"  # prctl(PR_SET_NAME, name)
    "ebab"  #           goto 2
)
_REAP_AND_EXIT: Final = bytes.fromhex(
    "0f05"  #           wait4(...)
    "89dfb8e70000000f05"  # 4: exit_group(ebx)
)
_EMPTY_AND_NAME: Final = bytes(8) + PROXY_CHILD_NAME.encode() + b"\0"
_CODE: Final = _WAIT + _START_WITNESS + _REAP_AND_EXIT + _EMPTY_AND_NAME
_CALL_OFFSET: Final = len(_WAIT) - 4
"""The `syscall` of the loop at 2.  A call that is made there is followed by pause(2)."""
_SCRATCH_BYTES: Final = 32 + len(_CODE)
_MARK: Final = int.from_bytes(b"om-waits", "little")
_PAUSE: Final = 34
_CALLS: Final = (_PAUSE, Call.GETITIMER, Call.PRCTL)
_AT_BASE, _AT_ENTRY, _AT_VDSO = 7, 9, 33
_ELF_ENTRY_OFFSET: Final = 24
_USER_CS: Final = 0x33
_CLONE_VM_AND_FILES, _SIGSET_BYTES = 0x500, 8
REAP_ANY: Final = (WORD, 0, WAIT_ALL, 0)
"""The arguments of wait4(2) for any child."""
_EFLAGS_PLAIN: Final = 0x202


class WaitState(NamedTuple):
    """What a waiting process shows.  `has_settings`: a parent-death signal, subreaper, securebits or MDWE."""

    deadline_ns: int
    has_timer: bool
    has_settings: bool


def make_wait(traced: SeizedProcess, deadline_ns: int) -> bool:
    """Make the stopped process wait once it is detached.  False if it is not at the start of a 64-bit program.

    It must have no seccomp filter.  Raises ProcessGone, or OSError with the process unchanged.
    """
    first = traced.registers()
    if first.cs != _USER_CS:
        return False
    auxiliary = _auxiliary_of(traced.pid)
    with _memory_of(traced.pid) as memory:
        if _AT_VDSO not in auxiliary or not _is_untouched(first, auxiliary, memory):
            return False
        code = first.rip & -PAGE_BYTES
        os.pwrite(memory, os.pread(memory, len(_CODE), code), first.rsp - _SCRATCH_BYTES)
        paused = _paused(first, auxiliary[_AT_VDSO], first.rip, deadline_ns)
        traced.set_registers(paused)
        try:
            os.pwrite(memory, _CODE, code)
        except OSError:
            traced.set_registers(first)
            raise
    paused.rip, paused.r8, paused.r9 = code, 0, 0
    traced.set_registers(paused)
    return True


def is_waiting(registers: Registers, deadline_ns: int) -> bool:
    """Whether these are the registers of a process that `make_wait` has left with this deadline."""
    return (registers.r15, registers.r14) == (_MARK, deadline_ns)


def put_back(traced: Traced, registers: Registers) -> None:
    """Undo `make_wait` for the stopped process with these registers.  Raises ProcessGone, OSError."""
    entry, scratch = registers.r13, registers.rsp - _SCRATCH_BYTES
    traced.set_registers(_paused(registers, auxv_value(traced.pid, _AT_VDSO), entry, registers.r14))
    with _memory_of(traced.pid) as memory:
        os.pwrite(memory, os.pread(memory, len(_CODE), scratch), entry & -PAGE_BYTES)
        traced.set_registers(_cleared(registers, entry))
        os.pwrite(memory, bytes(_SCRATCH_BYTES), scratch)


def calling(registers: Registers, number: int = _PAUSE, *arguments: int) -> Registers:
    """The registers with which a waiting process makes one call and then pauses, without the mark."""
    changed = _cleared(registers, (registers.r13 & -PAGE_BYTES) + _CALL_OFFSET)
    changed.rax = number
    changed.rdi, changed.rsi, changed.rdx, changed.r10 = (*arguments, 0, 0, 0, 0)[:4]
    return changed


def starting_witness(registers: Registers, pid: int) -> Registers:
    """The registers with which a waiting process forks its witness, unblocks all signals, and waits on."""
    changed = calling(registers, Call.CLONE, _CLONE_VM_AND_FILES, 0, 0, _SIGSET_BYTES)
    changed.rip += len(_WAIT) - _CALL_OFFSET
    changed.rbx, changed.r13, changed.r14, changed.r15 = pid, registers.r13, registers.r14, registers.r15
    return changed


def exiting(registers: Registers, status: int) -> Registers:
    """The registers with which a waiting process reaps its witness, if it has one, and exits."""
    changed = calling(registers, Call.WAIT4, *REAP_ANY)
    changed.rip += len(_WAIT + _START_WITNESS) - _CALL_OFFSET
    changed.rbx = status
    return changed


def write_below_stack(pid: int, registers: Registers, data: bytes) -> int:
    """Write an argument for `calling`, and return its address.  Raises OSError."""
    address = (registers.rsp - _SCRATCH_BYTES - len(data)) & -16
    with _memory_of(pid) as memory:
        os.pwrite(memory, data, address)
    return address


def wait_state(pid: int) -> WaitState | None:
    """The state of a process that has reached its pause(2); None for any other.  Raises OSError."""
    call = read_syscall(pid)
    if call.number != _PAUSE or (arguments := call.arguments)[5] != _MARK:
        return None
    return WaitState(arguments[4], bool(arguments[0]), bool(arguments[1]))


def is_before_start(pid: int) -> bool:
    """Whether a process waits, or is a placer's deputy.  A copy of it would pause for ever.

    Its memory is asked first, because /proc shows no registers while it is on a processor, even if it counts as frozen.
    """
    # It has ended, is a 32-bit program, or has unmapped its entry point.
    with contextlib.suppress(OSError, OverflowError, KeyError, struct.error), _memory_of(pid) as memory:
        entry = _entry_point(_auxiliary_of(pid), memory)
        return os.pread(memory, len(_CODE), entry & -PAGE_BYTES) == _CODE or wait_state(pid) is not None
    return False


async def release_waiting(pid: int, deadline_ns: int) -> bool:
    """Let the process run its program if it still waits with this deadline.  False if somebody traces it.

    Raises OSError.
    """
    try:
        call = read_syscall(pid)
        if call.is_in_call and call.number not in _CALLS:
            return True  # it runs its program, whose call a stop could interrupt
        traced = Traced(pid)
        stop = await traced.stop()
        try:
            if is_waiting(registers := traced.registers(), deadline_ns):
                put_back(traced, registers)
        finally:
            traced.detach(stop.arriving)
    except PermissionError:
        return state_of(pid) in "ZX"
    except ProcessGone, FileNotFoundError, ProcessLookupError:
        pass
    return True


def find_waiting() -> Iterator[tuple[int, int]]:
    """PID and deadline of the waiting processes of this PID namespace."""
    own = os.readlink("/proc/self/ns/pid")
    for pid in (int(name) for name in os.listdir("/proc") if name.isdigit()):
        with contextlib.suppress(OSError):  # it has ended
            if (state := wait_state(pid)) is not None and os.readlink(f"/proc/{pid}/ns/pid") == own:
                yield pid, state.deadline_ns


def _is_untouched(registers: Registers, auxiliary: dict[int, int], memory: int) -> bool:
    """Whether the process is leaving execve(2), or is in the page fault of its first instruction."""
    if registers.orig_rax in (Call.EXECVE, Call.EXECVEAT):
        return registers.rax == 0
    is_at_entry = registers.rip == _entry_point(auxiliary, memory)
    return is_at_entry and not any((registers.rax, registers.rbx, registers.rbp, registers.rdi))


def _auxiliary_of(pid: int) -> dict[int, int]:
    return dict(struct.iter_unpack("=QQ", read_auxv(pid)))


def _entry_point(auxiliary: dict[int, int], memory: int) -> int:
    """The first instruction after execve(2): that of the program's loader, if it has one."""
    if base := auxiliary[_AT_BASE]:
        return base + int.from_bytes(os.pread(memory, 8, base + _ELF_ENTRY_OFFSET), "little")
    return auxiliary[_AT_ENTRY]


def _paused(registers: Registers, vdso: int, entry: int, deadline_ns: int) -> Registers:
    """The registers for a pause(2) in the vdso, which needs nothing in the process's memory."""
    paused = _cleared(registers, vdso + _vdso_call_offset())
    paused.rax, paused.r13 = _PAUSE, entry
    paused.rdi = 1  # nobody may commit it: its state is unknown
    paused.r8 = paused.r14 = deadline_ns
    paused.r9 = paused.r15 = _MARK
    return paused


def _cleared(registers: Registers, address: int) -> Registers:
    """The registers as execve(2) leaves them, at `address`."""
    return Registers(
        rip=address, rsp=registers.rsp, cs=registers.cs, ss=registers.ss, eflags=_EFLAGS_PLAIN, orig_rax=WORD
    )


@functools.cache
def _vdso_call_offset() -> int:
    return ctypes.string_at(auxv_value(os.getpid(), _AT_VDSO), PAGE_BYTES).index(b"\x0f\x05")


@contextlib.contextmanager
def _memory_of(pid: int) -> Iterator[int]:
    fd = os.open(f"/proc/{pid}/mem", os.O_RDWR | os.O_CLOEXEC)
    try:
        yield fd
    finally:
        os.close(fd)
