"""Adjust the registers of a moved thread so that its interrupted system call is restarted correctly. Pure."""

from migrated.core.x86 import ERESTART_RESTARTBLOCK, ERESTARTNOHAND, ERESTARTNOINTR, ERESTARTSYS, WORD, Registers
from migrated.images.syscall_restart import (
    ALWAYS_INTERRUPTED,
    INTERRUPTED_BY_STOPS,
    NEVER_INTERRUPTED,
    WITH_RESTART_BLOCK,
)
from migrated.probe.timed_waits import RESTARTED, Wait
from migrated.ptrace.process_state import ThreadState

_EINTR = 4
_SYSCALL_BYTES = 2
STOPPED = (WORD + 1 - ERESTART_RESTARTBLOCK, WORD + 1 - _EINTR, WORD + 1 - ERESTARTNOHAND)
"""The values of rax in a thread whose wait was interrupted by a stop."""


def resumable(thread: ThreadState) -> Registers:
    """Return the registers with which the thread resumes on this node.

    The kernel restarts an ordinary interrupted call by itself. A call that needs the other kernel's restart block, or
    that failed only because of the stop, is started again where that is safe, as after a dump (see
    images/syscall_restart.py).
    """
    registers = Registers.from_buffer_copy(thread.registers)
    call, result = registers.orig_rax, registers.rax
    if result == WORD + 1 - ERESTART_RESTARTBLOCK and call not in WITH_RESTART_BLOCK and call < 1 << 63:
        registers.rax, registers.orig_rax = WORD + 1 - _EINTR, WORD
    elif (call in WITH_RESTART_BLOCK and result == WORD + 1 - ERESTART_RESTARTBLOCK) or (
        call in INTERRUPTED_BY_STOPS and result == WORD + 1 - _EINTR
    ):
        registers.rax = WORD + 1 - ERESTARTNOHAND
    elif call in NEVER_INTERRUPTED and result == WORD + 1 - ERESTARTSYS:  # being intercepted by the jail
        registers.rax = WORD + 1 - ERESTARTNOINTR
    return registers


def make_interrupted(registers: Registers, call: int) -> None:
    """Turn a thread that CRIU has rewound to the `syscall` instruction of `call` into one that is stopped in that call.

    The kernel then decides when the thread resumes: it repeats the call, unless a signal's handler is to interrupt it.
    """
    registers.orig_rax = call
    registers.rip += _SYSCALL_BYTES
    registers.rax = WORD + 1 - (ERESTARTNOHAND if call in ALWAYS_INTERRUPTED else ERESTARTSYS)


def with_time_left(registers: bytes, wait: Wait) -> bytes:
    """Return `registers`, changed so that the thread's timed wait restarts with only its remaining time."""
    changed = Registers.from_buffer_copy(registers)
    if changed.orig_rax not in (wait.call, RESTARTED) or changed.rax not in STOPPED:
        return registers
    changed.orig_rax = wait.call
    setattr(changed, wait.register, wait.value)
    if wait.rsi is not None:
        changed.rsi = wait.rsi
    return bytes(changed)
