"""Ends the vforks of a frozen tree without the program noticing, so that the tree can move.

A thread that waits in vfork(2) cannot be stopped until its child has called execve(2) or has ended.  If that child must
come home first, it is read and killed.  Its parent is sent to code that repeats the vfork wherever it runs next, and
the new child goes on where the old one was.  Nothing that the child has done is done twice.

The new child has another PID, which the parent has not been told yet.  Signals that are pending for the old child are
dropped, as if they had been sent before the vfork.
"""

import contextlib
import fcntl
import mmap
import os
import signal
import socket
import struct
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from migrated.core.errors import ProcessGone
from migrated.core.x86 import (
    ALL_SIGNALS,
    ERESTART_RESTARTBLOCK,
    ERESTARTNOHAND,
    ERESTARTNOINTR,
    ERESTARTSYS,
    WORD,
    Call,
    Registers,
)
from migrated.linux.cpuid import this_processor
from migrated.linux.syscalls import copy_descriptor
from migrated.probe.maps import read_status
from migrated.probe.relatives import vforking_threads
from migrated.probe.status import SyscallState, read_syscall
from migrated.probe.thread_activity import until_asleep
from migrated.probe.timed_waits import RESTARTED, Wait
from migrated.ptrace.scratch import receive_descriptor, scratch_in
from migrated.ptrace.seize import Freezable, release_all, seize_thread, seize_tree
from migrated.ptrace.short_transfers import repair_threads
from migrated.ptrace.tracee import SYSCALL_INSTRUCTION, InjectedCallFailed, Tracee
from migrated.ptrace.vdso import vdso_ranges
from migrated.ptrace.vfork_child import CannotRepeat, calls_to_repeat
from migrated.ptrace.vfork_code import Continuation, assemble

_CLONE_VFORK, _CLONE_PIDFD = 0x4000, 0x1000
_REPEATABLE_FLAGS: Final = _CLONE_VFORK | _CLONE_PIDFD | 0x1_0010_01FF
"""Also CLONE_CLEAR_SIGHAND, CLONE_PARENT_SETTID, CLONE_VM and the exit signal."""
_RESTARTS: Final = frozenset(WORD + 1 - error for error in (ERESTARTSYS, ERESTARTNOINTR, ERESTARTNOHAND))
_WITH_BLOCK: Final = WORD + 1 - ERESTART_RESTARTBLOCK
_MAP_NORESERVE: Final = 0x4000
"""Keeps the new pages from merging with other injected code, which is found by its size."""
_SIGCHLD: Final = 1 << signal.SIGCHLD - 1


class _Vfork(NamedTuple):
    """The arguments of a call that are of interest here.  `pidfd_at`: where the parent is given a pidfd."""

    flags: int
    pidfd_at: int


def undo_vforks(pids: Sequence[int], freezer: Freezable, waits: Sequence[Wait], *, only_waiting: bool) -> None:
    """Undo each vfork of a frozen tree whose child can be repeated.  `only_waiting`: and waits in a system call.

    `waits`: the timed waits that the freeze has interrupted.  The caller must wait for the tree to freeze again.
    Raises ProcessGone, OSError, TimeoutError.
    """
    waiting = {tid: child for pid in pids for tid, child in vforking_threads(pid).items()}
    until_asleep(pids)
    calls = {tid: read_syscall(tid) for tid in waiting}  # the thaw wakes these threads for a moment
    tree = seize_tree(pids, freezer, skipped=waiting)
    held = [tracee for tracees in tree.values() for tracee in tracees]
    try:
        for pid, tracees in tree.items():
            repair_threads(pid, tracees, waits)
        for tid, pid in waiting.items():
            for child in tree.get(pid, ()):
                with contextlib.suppress(CannotRepeat, ProcessGone), contextlib.ExitStack() as opened:
                    if _is_waiting(child.registers()) or not only_waiting:
                        _undo(tid, _arguments(calls[tid], child), child, held, opened)
    finally:
        freezer.refreeze()
        release_all(held)


def _undo(tid: int, vfork: _Vfork, child: Tracee, held: list[Tracee], opened: contextlib.ExitStack) -> None:
    """In `held`, the parent thread `tid` takes the place of its child.  `opened` keeps the child's files open."""
    lent: dict[int, str] = {}
    resumed = Continuation(_resumed_registers(child), child.mask())
    with _prepared(child):
        calls, vector_registers = calls_to_repeat(tid, child, lent), child.xstate()
        size = len(assemble(0, resumed, resumed, vector_registers, calls, lent))
        flags = mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS | _MAP_NORESERVE
        address = child.call(Call.MMAP, 0, size, mmap.PROT_READ | mmap.PROT_EXEC, flags, WORD, 0)
    copies: dict[int, int] = {}
    for number, link in lent.items():
        copies[number] = _copy(child.tid, link)
        opened.callback(os.close, copies[number])
    had_sigchld = int(read_status(tid)["ShdPnd"], 16) & _SIGCHLD
    held.append(parent := seize_thread(tid, die_with_us=True))
    parent.interrupt()
    os.kill(child.tid, signal.SIGKILL)
    held.remove(child)
    child.detach()
    parent.wait_stopped()
    with _prepared(parent) as registers:
        returned = Continuation(registers.copy(), parent.saved_mask)
        parent.write(address, assemble(address, returned, resumed, parent.xstate(), calls, lent))
        parent.set_xstate(vector_registers, this_processor().xsave)
        registers.rip, registers.orig_rax, parent.saved_mask = address, WORD, ALL_SIGNALS
        if vfork.flags & _CLONE_PIDFD:
            parent.call(Call.CLOSE, int.from_bytes(parent.read(vfork.pidfd_at, 4), "little"))
        parent.reap(returned.registers.rax)
        if not had_sigchld:
            _discard_sigchld(parent)
        if copies:
            with contextlib.suppress(InjectedCallFailed):  # the new child then exits with a message
                _lend(parent, copies)


def _copy(pid: int, link: str) -> int:
    """This process's descriptor for "cwd" or "fd/N" of another."""
    if link == "cwd":
        return os.open(f"/proc/{pid}/cwd", os.O_PATH | os.O_CLOEXEC)
    return copy_descriptor(pid, int(os.path.basename(link)))


def _lend(parent: Tracee, copies: dict[int, int]) -> None:
    """Give the prepared parent this process's descriptors, the values of `copies`, at the numbers that are its keys."""
    with scratch_in(parent) as scratch, contextlib.ExitStack() as temporary:

        def raised(fd: int) -> int:
            """Out of the way of the wanted numbers."""
            try:
                above = parent.call(Call.FCNTL, fd, fcntl.F_DUPFD_CLOEXEC, max(copies) + 1)
            finally:
                parent.call(Call.CLOSE, fd)
            return above

        parent.call(Call.SOCKETPAIR, socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_CLOEXEC, 0, scratch)
        near, far = map(raised, struct.unpack("=2i", parent.read(scratch, 8)))
        for end in near, far:
            temporary.callback(parent.call, Call.CLOSE, end)
        sock = temporary.enter_context(socket.socket(fileno=copy_descriptor(int(read_status(parent.tid)["Tgid"]), far)))
        for number, fd in copies.items():
            socket.send_fds(sock, [b"\0"], [fd])
            arrived = raised(receive_descriptor(parent, near, scratch))
            parent.call(Call.DUP3, arrived, number, os.O_CLOEXEC)
            parent.call(Call.CLOSE, arrived)


@contextlib.contextmanager
def _prepared(tracee: Tracee) -> Iterator[Registers]:
    """Yield the registers with which the thread will go on."""
    try:
        tracee.prepare()
        assert tracee.saved is not None
        yield tracee.saved
    finally:
        tracee.put_back()


def _arguments(call: SyscallState, child: Tracee) -> _Vfork:
    """Raises CannotRepeat unless `call` is a vfork that shares nothing but memory."""
    match call.number:
        case Call.VFORK:
            return _Vfork(_CLONE_VFORK, 0)
        case Call.CLONE:
            vfork = _Vfork(call.arguments[0], call.arguments[2])
        case Call.CLONE3:
            vfork = _Vfork(*struct.unpack("=2Q", child.read(call.arguments[0], 16)))
        case _:
            raise CannotRepeat
    if not vfork.flags & _CLONE_VFORK or vfork.flags & ~_REPEATABLE_FLAGS:
        raise CannotRepeat
    return vfork


def _is_waiting(registers: Registers) -> bool:
    return registers.orig_rax != WORD and registers.rax in _RESTARTS


def _resumed_registers(child: Tracee) -> Registers:
    """The registers with which the child goes on.  It repeats a call that the freeze has interrupted.

    Raises CannotRepeat.  The next node may have another vdso, and only this kernel knows the rest of a timed wait.
    """
    registers = child.registers()
    is_in_vdso = any(start <= registers.rip < end for start, end in vdso_ranges(child.tid))
    needs_kernel = registers.orig_rax != WORD and (registers.orig_rax == RESTARTED or registers.rax == _WITH_BLOCK)
    if is_in_vdso or needs_kernel or not child.is_64_bit:
        raise CannotRepeat
    if _is_waiting(registers):
        registers.rip, registers.rax = registers.rip - len(SYSCALL_INSTRUCTION), registers.orig_rax
    return registers


def _discard_sigchld(parent: Tracee) -> None:
    with scratch_in(parent) as scratch, contextlib.suppress(InjectedCallFailed):  # none was sent
        parent.write(scratch, struct.pack("=3Q", _SIGCHLD, 0, 0))
        parent.call(Call.RT_SIGTIMEDWAIT, scratch, 0, scratch + 8, 8)
