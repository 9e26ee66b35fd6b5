"""Takes pending signals away from a prepared thread.  Every function raises OSError or ProcessGone."""

import contextlib
import signal
import struct
from typing import Final

from migrated.core.x86 import Call
from migrated.ptrace.tracee import InjectedCallFailed, Tracee

_FROM_BREAKPOINT: Final = struct.pack("=3i", signal.SIGTRAP, 0, 0x80)  # si_signo, si_errno, SI_KERNEL
_BREAKPOINTS: Final = (b"\xcc", b"\xcd\x03")


def take_signal(thread: Tracee, signo: int) -> None:
    """Dequeue `signo` if it is pending. Uses the top of the thread's stack as scratch memory, and restores it."""
    assert thread.saved is not None
    wanted = struct.pack("3Q", 1 << (signo - 1), 0, 0)  # signal set, zero timeout
    at = thread.saved.rsp - len(wanted)
    kept = thread.read(at, len(wanted))
    thread.write(at, wanted)
    try:
        with contextlib.suppress(InjectedCallFailed):  # there is none
            thread.call(Call.RT_SIGTIMEDWAIT, at, 0, at + 8, 8)
    finally:
        thread.write(at, kept)


def take_stray_trap(thread: Tracee) -> None:
    """Dequeue the SIGTRAP of an `int3` that is not the program's, and would kill it.

    CRIU's code ends with one.  If a SIGCONT comes just then, CRIU restores the registers and leaves the trap pending.
    """
    assert thread.saved is not None
    is_pending = any(info.startswith(_FROM_BREAKPOINT) for info in thread.pending(shared=False))
    if is_pending and not thread.read(thread.saved.rip - 2, 2).endswith(_BREAKPOINTS):
        take_signal(thread, signal.SIGTRAP)
