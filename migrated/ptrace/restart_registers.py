"""How a stopped thread goes on in another place: what becomes of the call it was in.  Pure."""

from __future__ import annotations

from migrated.core.x86 import ERESTART_RESTARTBLOCK, ERESTARTNOHAND, ERESTARTNOINTR, ERESTARTSYS, WORD, Registers
from migrated.images.syscall_restart import BEGUN_AGAIN, ENDED_BY_STOPS, NEVER_INTERRUPTED
from migrated.probe.timed_waits import RESTARTED, Wait
from migrated.ptrace.process_state import ThreadState

_EINTR = 4
STOPPED = (WORD + 1 - ERESTART_RESTARTBLOCK, WORD + 1 - _EINTR, WORD + 1 - ERESTARTNOHAND)
"""What stands in the place of the result of a wait that a stop has ended."""


def resumable(thread: ThreadState) -> Registers:
    """The registers with which the thread goes on. A call that was interrupted is restarted by the kernel; one that
    would need the other kernel's restart block, or that the stop has ended, is begun again, as after a dump
    (criu/interrupted.py says why).
    """
    registers = Registers.from_buffer_copy(thread.registers)
    call, result = registers.orig_rax, registers.rax
    if result == WORD + 1 - ERESTART_RESTARTBLOCK and call not in BEGUN_AGAIN and call < 1 << 63:
        registers.rax, registers.orig_rax = WORD + 1 - _EINTR, WORD
    elif (call in BEGUN_AGAIN and result == WORD + 1 - ERESTART_RESTARTBLOCK) or (
        call in ENDED_BY_STOPS and result == WORD + 1 - _EINTR
    ):
        registers.rax = WORD + 1 - ERESTARTNOHAND
    elif call in NEVER_INTERRUPTED and result == WORD + 1 - ERESTARTSYS:  # the jail's filter was about to hold it
        registers.rax = WORD + 1 - ERESTARTNOINTR
    return registers


def with_time_left(registers: bytes, wait: Wait) -> bytes:
    """The same registers, but the call in which the thread waits begins again with the time it has left."""
    changed = Registers.from_buffer_copy(registers)
    if changed.orig_rax not in (wait.call, RESTARTED) or changed.rax not in STOPPED:
        return registers
    changed.orig_rax = wait.call
    setattr(changed, wait.register, wait.value)
    return bytes(changed)
