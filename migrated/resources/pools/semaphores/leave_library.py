"""Takes a stopped thread out of the C library's semaphore functions, at home, before the process is dumped.

Past the hook, the library works on the semaphore's memory, and on a host that is only a substitute.  So the thread is
single-stepped until its call has returned.  A wait is made to fail, which lets the library take back its count of
waiters, and the thread is then set up to wait again through the hook.  The result is valid whether or not it moves.
"""

import errno
import struct
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from migrated.core.reasons.staying import Why
from migrated.core.x86 import ERESTART_RESTARTBLOCK, ERESTARTNOHAND, ERESTARTSYS, WORD, Registers
from migrated.probe.maps import Mapping
from migrated.probe.timed_waits import RESTARTED
from migrated.ptrace.tracee import SYSCALL_INSTRUCTION, Tracee

IN_HANDLER: Final = Why.IN_SEMAPHORE_HANDLER()
IN_CALL: Final = Why.IN_SEMAPHORE_CALL()
_FUTEX, _FUTEX_COMMAND, _FUTEX_WAKE = 202, 0x7F, 1
_INTERRUPTED: Final = [WORD + 1 - code for code in (errno.EINTR, ERESTARTSYS, ERESTARTNOHAND, ERESTART_RESTARTBLOCK)]
_NO_VALUE: Final = 0xFFFF_FFFF
"""Above SEM_VALUE_MAX."""
_STEPS_MAX: Final = 500
"""Several times what a call on a semaphore takes, unless it has to repeat an atomic instruction."""
_LOCK_PREFIX: Final = 0xF0
_SPILLED_BYTES: Final = 256
"""The top of the stack, where a function called by sem_wait may keep the semaphore's address."""
_HANDLER_BYTES: Final = 256 << 10
"""How much stack is searched for the frame of a signal handler."""
_CONTEXT: Final = struct.Struct("=15QQQ8x")  # struct sigcontext: general registers, rsp, rip, eflags
_SEGMENTS: Final = struct.pack("=4H", 0x33, 0, 0, 0x2B)  # what follows them: cs, gs, fs, ss


class Hazards(NamedTuple):
    """The addresses that matter in a process with these `mappings`.  `code`: the library and the hooks."""

    mappings: Sequence[Mapping]
    code: Sequence[range]
    semaphores: Collection[int]


def leave_ranges(thread: Tracee, mappings: Sequence[Mapping], replaced: Sequence[range]) -> None:
    """Run the prepared thread out of code that is about to be `replaced`, and has no system call.

    Raises ValueError with a reason to refuse the move, OSError or ProcessGone.
    """
    if any(_is_in(address, replaced) for *_, address in _interrupted_contexts(thread, mappings)):
        raise ValueError(IN_HANDLER)
    for _ in range(_STEPS_MAX):
        if not _is_in(_saved(thread).rip, replaced):
            return
        if not thread.may_step():
            break
        thread.step()
    raise ValueError(IN_CALL)


def leave_library(thread: Tracee, hazards: Hazards, rewound: int) -> None:
    """Run the prepared thread out of any call on the semaphores.  `rewound`: the address of that entry of forward.c.

    Raises as `leave_ranges` does.
    """
    for *general, stack_pointer, address in _interrupted_contexts(thread, hazards.mappings):
        if _may_use(thread, hazards, address, general, stack_pointer):
            raise ValueError(IN_HANDLER)
    registers = _saved(thread)
    is_in_call = registers.orig_rax < 1 << 63
    if is_in_call and not (registers.orig_rax in (_FUTEX, RESTARTED) and registers.rdi in hazards.semaphores):
        return
    if _may_use(thread, hazards, registers.rip, memoryview(bytes(registers)).cast("Q"), registers.rsp):
        if not thread.may_step():
            raise ValueError(IN_CALL)
        is_waiting = is_in_call and registers.rax in _INTERRUPTED
        _finish_call(thread, hazards, rewound, registers.copy() if is_waiting else None)


def _finish_call(thread: Tracee, hazards: Hazards, rewound: int, wait: Registers | None) -> None:
    """Step until the thread leaves the library or makes another system call.  `wait`: the futex call that it is in."""
    if wait is not None:
        _fail_call(_saved(thread))
    is_atomic = False
    for _ in range(_STEPS_MAX):
        registers = _saved(thread)
        if not _is_in(registers.rip, hazards.code):
            if wait is not None:
                _wait_again(registers, wait, rewound)
            return
        instruction = thread.read(registers.rip, len(SYSCALL_INSTRUCTION))
        is_atomic |= instruction[0] == _LOCK_PREFIX
        if instruction == SYSCALL_INSTRUCTION:
            if registers.rax not in (_FUTEX, RESTARTED) or registers.rdi not in hazards.semaphores:
                return
            if registers.rsi & _FUTEX_COMMAND != _FUTEX_WAKE:
                wait = registers.copy()
                registers.rip += len(SYSCALL_INSTRUCTION)
                _fail_call(registers)
        thread.step()
    if is_atomic or wait is not None:  # otherwise it is some long function, such as memcpy
        raise ValueError(IN_CALL)


def _fail_call(registers: Registers) -> None:
    registers.rax, registers.orig_rax = WORD + 1 - errno.EINTR, WORD


def _wait_again(registers: Registers, wait: Registers, rewound: int) -> None:
    """Turn a thread that has just returned from sem_wait into one that is stopped in the futex call of `rewound`."""
    registers.rsp -= 8  # the return address is still there
    registers.rip, registers.orig_rax = rewound + len(SYSCALL_INSTRUCTION), _FUTEX
    registers.rax = WORD + 1 - (ERESTARTNOHAND if wait.r10 else ERESTARTSYS)  # SA_RESTART does not apply to a timeout
    registers.rdi, registers.rsi, registers.rdx = wait.rdi, wait.rsi, _NO_VALUE
    registers.r10, registers.r9 = wait.r10, wait.r9


def _may_use(thread: Tracee, hazards: Hazards, address: int, general: Iterable[int], stack_pointer: int) -> bool:
    """Whether code at `address` may be working on a semaphore.  The functions that do have no symbols."""
    if not _is_in(address, hazards.code):
        return False
    spilled = memoryview(_stack(thread, hazards.mappings, stack_pointer, _SPILLED_BYTES)).cast("Q")
    return any(value in hazards.semaphores for value in (*general, *spilled))


def _interrupted_contexts(thread: Tracee, mappings: Sequence[Mapping]) -> Iterator[tuple[int, ...]]:
    """The registers in each signal frame on the stack, which may include remains of handlers that have returned."""
    stack, at = _stack(thread, mappings, _saved(thread).rsp, _HANDLER_BYTES), _CONTEXT.size - 1
    while (at := stack.find(_SEGMENTS, at + 1)) >= 0:
        yield _CONTEXT.unpack_from(stack, at - _CONTEXT.size)


def _stack(thread: Tracee, mappings: Sequence[Mapping], pointer: int, most_bytes: int) -> bytes:
    pointer &= ~7
    end = next((one.end for one in mappings if one.start <= pointer < one.end), pointer)
    return thread.read(pointer, min(most_bytes, end - pointer)) if end > pointer else b""


def _is_in(address: int, ranges: Iterable[range]) -> bool:
    return any(address in one for one in ranges)


def _saved(thread: Tracee) -> Registers:
    assert thread.saved is not None
    return thread.saved
