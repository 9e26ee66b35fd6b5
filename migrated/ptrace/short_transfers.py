"""Complete reads and writes that a freeze has cut short, so that the program does not see a short count.

A blocking write to a pipe or stream transfers everything unless a signal handler interrupts it, and many programs rely
on that. Stopping a thread, however, also ends the call with a partial count. The same holds for a long read of
/dev/zero or of random numbers. Source: pipe(7), signal(7); pipe_write, sk_wait_data and read_iter_zero of the kernel.
"""

import contextlib
import errno
import os
import socket
import stat
from collections.abc import Callable, Container, Iterator, Sequence
from typing import Final

from migrated.core.errors import ProcessGone
from migrated.core.x86 import PAGE_BYTES, WORD, Registers
from migrated.images.syscall_restart import INTERRUPTED_BY_STOPS
from migrated.linux.cached_stat import FileStatus, stat_cached
from migrated.probe.fd_kinds import PTY_MAJORS
from migrated.probe.fds import open_flags
from migrated.probe.maps import read_status, read_threads
from migrated.probe.relatives import vforking_threads
from migrated.probe.status import SyscallState, read_syscall, syscalls_of_threads
from migrated.probe.timed_waits import Wait
from migrated.ptrace.resume_syscall import resume_interrupted_call
from migrated.ptrace.seize import Freezable, has_foreign_tracer, release_all, seize_all, seize_tree
from migrated.ptrace.syscall_trampoline import IOV, MESSAGE_IOV_OFFSET, SENDMSG, WRITEV, BufferPart, continue_call
from migrated.ptrace.take_signal import take_stray_trap
from migrated.ptrace.tracee import SYSCALL_INSTRUCTION, Tracee
from migrated.ptrace.vdso import leave_vdso, vdso_ranges

_READ, _WRITE, _SENDTO, _RECVFROM, _GETRANDOM = 0, 1, 44, 45, 318
_CALLS: Final = frozenset({_READ, _WRITE, WRITEV, _SENDTO, _RECVFROM, SENDMSG, _GETRANDOM})
_ENDLESS_DEVICES: Final = {os.makedev(1, 5): bytes, os.makedev(1, 8): os.urandom, os.makedev(1, 9): os.urandom}
_PARTS_MAX: Final = 1024
_CHUNK_BYTES: Final = 1 << 20


def finish_transfers(pids: Sequence[int], freezer: Freezable) -> bool:
    """Repair the short transfers of a frozen process tree (root first), and run its threads out of the vdso.

    Returns True if the caller must wait for the tree to freeze again. Raises ProcessGone, TimeoutError and OSError,
    which is a PermissionError if another program traces one of the processes.
    """
    in_vdso = {pid for pid in pids if _is_in_vdso(pid)}
    is_cut = bool(in_vdso) or any(_may_be_cut(pid, state) for pid, state in _thread_states(pids))
    if is_cut:
        _repair_calls(pids, freezer, in_vdso=in_vdso)
    return is_cut


def thaw_and_resume(pids: Sequence[int], freezer: Freezable, waits: Sequence[Wait] = ()) -> None:
    """Thaw a frozen process tree and resume the system calls that the freeze or a dump interrupted.

    The calls in `waits` resume with their remaining time. Nothing that the processes do makes this raise.
    """
    prepare_resume(pids, freezer, waits)
    freezer.thaw()


def prepare_resume(pids: Sequence[int], freezer: Freezable, waits: Sequence[Wait]) -> None:
    """Set up the interrupted system calls of a frozen process tree to resume, without thawing it.

    A process that another program traces, such as one that a placer holds, is left to that program.
    """
    with contextlib.suppress(ProcessGone, OSError, TimeoutError):  # the tree must be thawed regardless
        # A thread that a tracer has just released is shown as running, although it is frozen and may be in a call.
        is_in_call = any(state.is_in_call or state.is_running for _, state in _thread_states(pids))
        if is_in_call or any(int(read_status(tid)["SigPnd"], 16) for pid in pids for tid in read_threads(pid)):
            _repair_calls([pid for pid in pids if not has_foreign_tracer(pid)], freezer, waits)


@contextlib.contextmanager
def stopped_transparently(pid: int) -> Iterator[Tracee]:
    """Stop a running process with ptrace and yield its main thread, not yet prepared.

    Its system calls continue afterwards as if it had not been stopped. Raises ProcessGone, OSError, TimeoutError.
    """
    tracees = seize_all(pid)
    try:
        repair_threads(pid, tracees)
        yield tracees[0]
    finally:
        release_all(tracees)


def repair_threads(pid: int, tracees: Sequence[Tracee], waits: Sequence[Wait] = ()) -> None:
    """Set up the calls that a ptrace stop has interrupted in these threads of `pid` to continue."""
    for tracee in tracees:
        with contextlib.suppress(ProcessGone):
            if not tracee.is_64_bit:
                continue
            try:
                tracee.prepare()
                take_stray_trap(tracee)
                resume_interrupted_call(tracee, waits)
                _finish(pid, tracee)
            finally:
                tracee.put_back()


def may_be_disturbed(registers: Registers) -> bool:
    """Whether `repair_threads` may have something to do for a stopped thread with these registers."""
    if registers.rax == WORD + 1 - errno.EINTR:
        return registers.orig_rax in INTERRUPTED_BY_STOPS
    is_whole = registers.orig_rax in (_READ, _WRITE, _SENDTO, _RECVFROM) and registers.rax == registers.rdx
    return registers.orig_rax in _CALLS and 0 < registers.rax < 1 << 63 and not is_whole


def _repair_calls(
    pids: Sequence[int], freezer: Freezable, waits: Sequence[Wait] = (), in_vdso: Container[int] = ()
) -> None:
    """Set up the interrupted system calls of a frozen tree to continue. It is being frozen again on return."""
    # A thread blocked in vfork cannot be stopped by ptrace, but it cannot run while its child is stopped either.
    tree = seize_tree(pids, freezer, skipped={tid for pid in pids for tid in vforking_threads(pid)})
    all_threads = [tracee for tracees in tree.values() for tracee in tracees]
    try:
        for pid, tracees in tree.items():
            repair_threads(pid, tracees, waits)
            if pid in in_vdso and tracees:
                with contextlib.suppress(ProcessGone):
                    _finish_vdso_calls(tracees)
    finally:
        freezer.refreeze()
        release_all(all_threads)


def _finish_vdso_calls(tracees: Sequence[Tracee]) -> None:
    if tracees[0].is_64_bit:
        with contextlib.ExitStack() as prepared:
            for tracee in tracees:
                prepared.callback(tracee.put_back)
                tracee.prepare()
            leave_vdso(tracees)


def _is_in_vdso(pid: int) -> bool:
    """Whether a thread of the frozen process may be executing in the vdso."""
    with contextlib.suppress(ProcessGone):
        ranges = vdso_ranges(pid)
        for tid in read_threads(pid):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                state = read_syscall(tid)
                # A thread that has only just been frozen may still be on a CPU.
                if state.is_running or any(start <= state.instruction_pointer < end for start, end in ranges):
                    return True
    return False


def _thread_states(pids: Sequence[int]) -> Iterator[tuple[int, SyscallState]]:
    """Yield the PID and the system call state of each thread of the processes."""
    return ((pid, state) for pid in pids for _, state in syscalls_of_threads(pid))


def _may_be_cut(pid: int, state: SyscallState) -> bool:
    """Whether the call may have returned a short count. Only a tracer can see the actual result."""
    if not state.is_in_call or (number := state.number) not in _CALLS:
        return False
    first, second, third, flags = state.arguments[:4]
    if number == _GETRANDOM:
        return second > PAGE_BYTES
    if number in (_READ, _WRITE) and third <= PAGE_BYTES:
        return False  # a transfer of up to one page is never split
    with contextlib.suppress(OSError):
        return _transfers_all(number, flags, stat_cached(f"/proc/{pid}/fd/{first}"))
    return False


def _transfers_all(number: int, flags: int, status: FileStatus) -> bool:
    """Whether this call on this type of file transfers everything unless a signal handler runs.

    `flags`: the fourth argument of the call.
    """
    mode = status.st_mode
    if number == _READ:
        return stat.S_ISCHR(mode) and status.st_rdev in _ENDLESS_DEVICES
    if number == _RECVFROM:
        return bool(flags & socket.MSG_WAITALL)
    is_terminal = stat.S_ISCHR(mode) and os.major(status.st_rdev) in PTY_MAJORS
    return stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode) or is_terminal


def _finish(pid: int, tracee: Tracee) -> None:
    """If the thread's call returned a short count, transfer the rest or make the thread do so."""
    registers = tracee.saved
    assert registers is not None
    if registers.orig_rax not in _CALLS or not 0 < registers.rax < 1 << 63:
        return
    # If the call has been rewound for a restart, rax holds its number and not a count.
    if tracee.read(registers.rip - len(SYSCALL_INSTRUCTION), len(SYSCALL_INSTRUCTION)) != SYSCALL_INSTRUCTION:
        return
    with contextlib.suppress(OSError):  # the program then sees the short count, as after a signal
        if not (rest := _remaining(registers.rax, _parts(tracee, registers))):
            return
        if registers.orig_rax == _GETRANDOM:
            registers.rax += _fill(tracee, rest, os.urandom)
            return
        status = stat_cached(f"/proc/{pid}/fd/{registers.rdi}")
        if not _transfers_all(registers.orig_rax, registers.r10, status):
            return
        if registers.orig_rax == _READ:
            registers.rax += _fill(tracee, rest, _ENDLESS_DEVICES[status.st_rdev])
        elif not _may_return_early(pid, registers):
            continue_call(tracee, registers, rest)


def _may_return_early(pid: int, registers: Registers) -> bool:
    call_flags = {_SENDTO: registers.r10, _RECVFROM: registers.r10, SENDMSG: registers.rdx}.get(registers.orig_rax, 0)
    return bool(open_flags(pid, registers.rdi) & os.O_NONBLOCK or call_flags & socket.MSG_DONTWAIT)


def _parts(tracee: Tracee, registers: Registers) -> list[BufferPart]:
    """Return the buffers that were passed to the call."""
    if registers.orig_rax == _GETRANDOM:
        return [(registers.rdi, registers.rsi)]
    address, count = registers.rsi, registers.rdx
    if registers.orig_rax not in (WRITEV, SENDMSG):
        return [(address, count)]
    if registers.orig_rax == SENDMSG:
        address, count = IOV.unpack(tracee.read(address + MESSAGE_IOV_OFFSET, IOV.size))
    return list(IOV.iter_unpack(tracee.read(address, IOV.size * min(count, _PARTS_MAX))))


def _remaining(done: int, parts: list[BufferPart]) -> list[BufferPart]:
    """Return what remains of the buffers after the first `done` bytes."""
    rest = []
    for address, length in parts:
        skipped = min(done, length)
        done -= skipped
        if length > skipped:
            rest.append((address + skipped, length - skipped))
    return rest


def _fill(tracee: Tracee, rest: list[BufferPart], source: Callable[[int], bytes]) -> int:
    """Fill the buffers `rest` with bytes from `source`, and return their total length."""
    for address, length in rest:
        for at in range(0, length, _CHUNK_BYTES):
            tracee.write(address + at, source(min(_CHUNK_BYTES, length - at)))
    return sum(length for _, length in rest)
