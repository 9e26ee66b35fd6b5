"""Keeps a program at home if its signal handlers could make an intercepted call fail with EINTR.

Such a call fails if a signal arrives before the guest shim has received it, and the handler lacks SA_RESTART.  The
hooks of call_hooks.py repeat it, but only in glibc.  With any other C library, or none, a process is recalled before it
installs such a handler, and does not move while it has one.

That includes a build of glibc whose code is not recognised, and a static program with more than 16 MiB of code.
Handlers for faults do not count, and those of Go have SA_RESTART.
"""

import signal
import struct
from collections.abc import Sequence
from functools import partial
from typing import Final

from migrated.core.recall import Cause
from migrated.core.x86 import Call
from migrated.linux.procfs import status_field
from migrated.linux.seccomp_notify import InterceptedCall, answer
from migrated.memory.process_vm import ProcessMemory
from migrated.patcher.library import library_name
from migrated.probe.maps import read_layout
from migrated.ptrace.scratch import scratch_in
from migrated.ptrace.seize import Freezable, release_all, seize_tree
from migrated.ptrace.tracee import Tracee
from migrated.resources.identity.call_hooks import can_repeat_calls
from migrated.resources.interface.guest_side import Guest

_ACTION: Final = struct.Struct("=QQ")
"""The handler and the flags, with which the kernel's struct sigaction begins."""
_SA_RESTART, _SIGSET_BYTES = 0x1000_0000, 8
_FAULTS: Final = (signal.SIGILL, signal.SIGTRAP, signal.SIGABRT, signal.SIGBUS, signal.SIGFPE, signal.SIGSEGV)
"""A thread causes these itself, and so not during another call.  Every Rust program has handlers for two of them."""


def take_sigaction(guest: Guest, listener: int, call: InterceptedCall) -> None:
    """Handle an rt_sigaction(2) that has not come through the hooks.  Raises ProcessGone."""
    try:
        is_harmless = call.integer(0) in _FAULTS or not _interrupts(_read(call.tid, call.words[1], _ACTION.size))
    except OSError, OverflowError:
        is_harmless = True  # the kernel reports the bad address
    if not is_harmless:
        guest.recall(listener, call, Cause.PRECAUTION, "install a signal handler without SA_RESTART")
    else:
        answer(listener, call, None)


def unprotected(pids: Sequence[int]) -> list[int]:
    """Those of these processes that catch signals, and whose C library the hooks do not cover.  Raises OSError."""
    return [pid for pid in pids if _caught(pid) and not _is_covered(pid)]


def library_with_interrupting_handler(pids: Sequence[int], freezer: Freezable) -> str:
    """The C library of an `unprotected` process of a frozen tree that has a handler without SA_RESTART, or "".

    The tree is being frozen again on return; the caller must wait for that.  Raises ProcessGone, OSError, TimeoutError.
    """
    tree = seize_tree(pids, freezer)
    try:
        found = (pid for pid in unprotected(list(tree)) if _has_one(tree[pid][0]))
        return next((library_name(read_layout(pid)) for pid in found), "")
    finally:
        freezer.refreeze()
        release_all([thread for threads in tree.values() for thread in threads])


def _has_one(main: Tracee) -> bool:
    main.prepare()
    try:
        with scratch_in(main) as scratch:
            for signo in _caught(main.tid):
                main.call(Call.RT_SIGACTION, signo, 0, scratch, _SIGSET_BYTES)
                if _interrupts(main.read(scratch, _ACTION.size)):
                    return True
    finally:
        main.put_back()
    return False


def _interrupts(action: bytes) -> bool:
    handler, flags = _ACTION.unpack(action)
    return handler not in (signal.SIG_DFL, signal.SIG_IGN) and not flags & _SA_RESTART


def _caught(pid: int) -> list[int]:
    mask = int(status_field(pid, "SigCgt"), 16)
    return [signo for signo in range(1, signal.NSIG) if mask >> signo - 1 & 1 and signo not in _FAULTS]


def _is_covered(pid: int) -> bool:
    return can_repeat_calls(read_layout(pid), partial(_read, pid))


def _read(tid: int, address: int, size: int) -> bytes:
    with ProcessMemory(tid, keeps_sharing=True) as memory:
        memory.read([(address, size)], memoryview(found := bytearray(size)))
    return bytes(found)
