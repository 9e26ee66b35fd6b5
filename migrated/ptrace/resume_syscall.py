"""The call of a thread that was stopped for a move, and goes on where it is after all.

A dump leaves the thread with the registers of its image: a sleep or poll has failed with EINTR, and another call is yet
to begin, so that a signal that has come meanwhile does not end it.  And without any dump, epoll_wait would begin again
with all of its time.  Source: compel_get_task_regs of CRIU.
"""

from __future__ import annotations

import errno
from collections.abc import Iterable

from migrated.core.x86 import ERESTARTNOHAND, ERESTARTSYS, WORD
from migrated.images.syscall_restart import ALWAYS_INTERRUPTED, BEGUN_AGAIN, NEVER_INTERRUPTED
from migrated.probe.timed_waits import RESTARTED, Wait
from migrated.ptrace.restart_registers import STOPPED
from migrated.ptrace.tracee import SYSCALL_INSTRUCTION, Tracee

_FAILED, _UNLESS_HANDLED, _AS_HANDLER_SAYS = (WORD + 1 - code for code in (errno.EINTR, ERESTARTNOHAND, ERESTARTSYS))


def take_up_call(tracee: Tracee, waits: Iterable[Wait]) -> None:
    """Have a prepared thread go on in its call when it is put back; `waits`: as put down.  Raises OSError."""
    registers = tracee.saved
    if registers is None or registers.orig_rax in (WORD, *NEVER_INTERRUPTED):
        return
    call, size = registers.orig_rax, len(SYSCALL_INSTRUCTION)
    if registers.rax == call != RESTARTED and tracee.read(registers.rip, size) == SYSCALL_INSTRUCTION:
        registers.rip += size
        registers.rax = _UNLESS_HANDLED if call in ALWAYS_INTERRUPTED else _AS_HANDLER_SAYS
    elif registers.rax == _FAILED and call in BEGUN_AGAIN:
        registers.rax = _UNLESS_HANDLED
    wait = next((wait.from_now() for wait in waits if wait.tid == tracee.tid), None)
    if wait is not None and call in (wait.call, RESTARTED) and registers.rax in STOPPED:
        # Also where the kernel knows the time left: it would not tell that to the next move.
        wait.write_time()
        registers.orig_rax, registers.rax = wait.call, _UNLESS_HANDLED
        setattr(registers, wait.register, wait.value)
