"""Resume the system call of a thread that was stopped for a move but continues on the same node.

A dump leaves the thread with the registers of its image: a sleep or poll has failed with EINTR, and any other call is
rewound to before its start, so a signal that arrived meanwhile would not interrupt it. Even without a dump, epoll_wait
would restart with its full timeout. Source: compel_get_task_regs of CRIU.
"""

import errno
from collections.abc import Iterable

from migrated.core.x86 import ERESTARTNOHAND, WORD
from migrated.images.syscall_restart import NEVER_INTERRUPTED, WITH_RESTART_BLOCK
from migrated.probe.timed_waits import RESTARTED, Wait
from migrated.ptrace.restart_registers import STOPPED, make_interrupted
from migrated.ptrace.tracee import SYSCALL_INSTRUCTION, Tracee

_FAILED, _UNLESS_HANDLED = WORD + 1 - errno.EINTR, WORD + 1 - ERESTARTNOHAND


def resume_interrupted_call(tracee: Tracee, waits: Iterable[Wait]) -> None:
    """Edit the saved registers of a prepared thread so that it resumes its system call after `put_back`.

    `waits`: the timed waits recorded when it was stopped. Raises OSError.
    """
    registers = tracee.saved
    if registers is None or registers.orig_rax in (WORD, *NEVER_INTERRUPTED):
        return
    call, size = registers.orig_rax, len(SYSCALL_INSTRUCTION)
    if registers.rax == call != RESTARTED and tracee.read(registers.rip, size) == SYSCALL_INSTRUCTION:
        make_interrupted(registers, call)
    elif registers.rax == _FAILED and call in WITH_RESTART_BLOCK:
        registers.rax = _UNLESS_HANDLED
    wait = next((wait.from_now() for wait in waits if wait.tid == tracee.tid), None)
    if wait is not None and call in (wait.call, RESTARTED) and registers.rax in STOPPED:
        # Do this even if the kernel's restart block has the remaining time: the next move could not read it there.
        wait.write_time()
        registers.orig_rax, registers.rax = wait.call, _UNLESS_HANDLED
        setattr(registers, wait.register, wait.value)
        if wait.rsi is not None:
            registers.rsi = wait.rsi
