"""Calls that a freeze has cut short go on, so that nobody sees it.

A blocking write to a pipe or a stream is whole unless a handler interrupts it, and many programs rely on that.
Whatever stops a thread ends its call as well, with what was done so far.  So it does with a long read of /dev/zero or
of random numbers.  Source: pipe(7), signal(7); pipe_write, sk_wait_data and read_iter_zero of the kernel.
"""

from __future__ import annotations

import contextlib
import os
import socket
import stat
from collections.abc import Callable, Container, Iterator, Sequence
from typing import Final

from migrated.core.errors import ProcessGone
from migrated.core.x86 import PAGE_BYTES, Registers
from migrated.linux.cached_stat import FileStatus, quiet_stat
from migrated.probe.fds import PTY_MAJORS, open_flags
from migrated.probe.maps import read_threads
from migrated.probe.relatives import waits_in_vfork
from migrated.probe.status import read_syscall
from migrated.probe.timed_waits import Wait
from migrated.ptrace.resume_syscall import take_up_call
from migrated.ptrace.seize import Freezing, release_all, seize_all, seize_family
from migrated.ptrace.syscall_trampoline import IOV, MESSAGE_IOV_OFFSET, SENDMSG, WRITEV, Part, continue_call
from migrated.ptrace.tracee import SYSCALL_INSTRUCTION, Tracee
from migrated.ptrace.vdso import leave_vdso, vdso_ranges

_READ, _WRITE, _SENDTO, _RECVFROM, _GETRANDOM = 0, 1, 44, 45, 318
_CALLS: Final = frozenset({_READ, _WRITE, WRITEV, _SENDTO, _RECVFROM, SENDMSG, _GETRANDOM})
_ENDLESS: Final = {os.makedev(1, 5): bytes, os.makedev(1, 8): os.urandom, os.makedev(1, 9): os.urandom}
_PARTS_MAX: Final = 1024
_CHUNK_BYTES: Final = 1 << 20


def finish_transfers(pids: Sequence[int], freezer: Freezing) -> bool:
    """Finish what the freezing of this family, the first being its root, has cut short, calls of the vdso included;
    returns whether to wait until it is frozen again.  Raises ProcessGone, OSError, TimeoutError.
    """
    in_vdso = {pid for pid in pids if _is_in_vdso(pid)}
    is_cut = bool(in_vdso) or any(_may_be_cut(pid, call) for pid, call in _calls(pids))
    if is_cut:
        _mend_calls(pids, freezer, in_vdso=in_vdso)
    return is_cut


def go_on(pids: Sequence[int], freezer: Freezing, waits: Sequence[Wait] = ()) -> None:
    """Thaw a frozen family.  Calls that the freezing or a dump has ended go on, those of `waits` until their time.

    Never raises for what the processes do.
    """
    make_ready(pids, freezer, waits)
    freezer.thaw()


def make_ready(pids: Sequence[int], freezer: Freezing, waits: Sequence[Wait]) -> None:
    """All of `go_on` but the thawing."""
    with contextlib.suppress(ProcessGone, OSError, TimeoutError):  # it must go on all the same
        if any(_calls(pids)):
            _mend_calls(pids, freezer, waits)


@contextlib.contextmanager
def held_unnoticed(pid: int) -> Iterator[Tracee]:
    """Hold a running process, whose calls go on afterwards as if nobody had; yields its main thread, not prepared.

    Raises ProcessGone, OSError, TimeoutError.
    """
    tracees = seize_all(pid)
    try:
        _mend_threads(pid, tracees)
        yield tracees[0]
    finally:
        release_all(tracees)


def _mend_threads(pid: int, tracees: Sequence[Tracee], waits: Sequence[Wait] = ()) -> None:
    for tracee in tracees:
        with contextlib.suppress(ProcessGone):
            if not tracee.is_64_bit:
                continue
            try:
                tracee.prepare()
                take_up_call(tracee, waits)
                _finish(pid, tracee)
            finally:
                tracee.put_back()


def _mend_calls(
    pids: Sequence[int], freezer: Freezing, waits: Sequence[Wait] = (), in_vdso: Container[int] = ()
) -> None:
    """What a frozen family is in goes on as if nobody had stopped it; it is being frozen again at the end."""
    # Who waits in a vfork cannot be held, and does not run while its child is.
    family = seize_family([pid for pid in pids if not waits_in_vfork(pid)], freezer)
    everyone = [tracee for tracees in family.values() for tracee in tracees]
    try:
        for pid, tracees in family.items():
            _mend_threads(pid, tracees, waits)
            if pid in in_vdso:
                with contextlib.suppress(ProcessGone):
                    _finish_vdso_calls(tracees)
    finally:
        freezer.refreeze()
        release_all(everyone)


def _finish_vdso_calls(tracees: Sequence[Tracee]) -> None:
    if tracees[0].is_64_bit:
        with contextlib.ExitStack() as prepared:
            for tracee in tracees:
                prepared.callback(tracee.put_back)
                tracee.prepare()
            leave_vdso(tracees)


def _is_in_vdso(pid: int) -> bool:
    """Whether a thread of the frozen process is."""
    with contextlib.suppress(ProcessGone):
        ranges = vdso_ranges(pid)
        for tid in read_threads(pid):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                state = read_syscall(tid)
                # One that has only just been frozen may not have left its processor yet.
                if state.is_running or any(start <= state.instruction_pointer < end for start, end in ranges):
                    return True
    return False


def _calls(pids: Sequence[int]) -> Iterator[tuple[int, list[int]]]:
    """For each frozen thread that was in a call: its process, and the number and the arguments of the call."""
    for pid in pids:
        with contextlib.suppress(ProcessGone, OSError):
            for tid in read_threads(pid):
                with contextlib.suppress(ProcessGone, OSError):
                    if (state := read_syscall(tid)).is_in_call:
                        yield pid, [state.number, *state.arguments]


def _may_be_cut(pid: int, call: Sequence[int]) -> bool:
    """Whether it can have ended early.  What it has returned is seen by a tracer only."""
    number, first, second, third, flags = call[:5]
    if number not in _CALLS:
        return False
    if number == _GETRANDOM:
        return second > PAGE_BYTES
    if number in (_READ, _WRITE) and third <= PAGE_BYTES:
        return False  # that much is never divided
    with contextlib.suppress(OSError):
        return _is_whole(number, flags, quiet_stat(f"/proc/{pid}/fd/{first}"))
    return False


def _is_whole(number: int, flags: int, status: FileStatus) -> bool:
    """Whether such a call on a file of this kind does all or nothing while no handler runs.  `flags`: its fourth
    argument.
    """
    mode = status.st_mode
    if number == _READ:
        return stat.S_ISCHR(mode) and status.st_rdev in _ENDLESS
    if number == _RECVFROM:
        return bool(flags & socket.MSG_WAITALL)
    is_terminal = stat.S_ISCHR(mode) and os.major(status.st_rdev) in PTY_MAJORS
    return stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode) or is_terminal


def _finish(pid: int, tracee: Tracee) -> None:
    """See that the thread's call does the rest."""
    registers = tracee.saved
    assert registers is not None
    if registers.orig_rax not in _CALLS or not 0 < registers.rax < 1 << 63:
        return
    # Where the call has yet to begin again, its number stands in the place of the result.
    if tracee.read(registers.rip - len(SYSCALL_INSTRUCTION), len(SYSCALL_INSTRUCTION)) != SYSCALL_INSTRUCTION:
        return
    with contextlib.suppress(OSError):  # then it is told how far it came, as after a signal
        if not (rest := _after(registers.rax, _parts(tracee, registers))):
            return
        if registers.orig_rax == _GETRANDOM:
            registers.rax += _fill(tracee, rest, os.urandom)
            return
        status = quiet_stat(f"/proc/{pid}/fd/{registers.rdi}")
        if not _is_whole(registers.orig_rax, registers.r10, status):
            return
        if registers.orig_rax == _READ:
            registers.rax += _fill(tracee, rest, _ENDLESS[status.st_rdev])
        elif not _may_return_early(pid, registers):
            continue_call(tracee, registers, rest)


def _may_return_early(pid: int, registers: Registers) -> bool:
    told = {_SENDTO: registers.r10, _RECVFROM: registers.r10, SENDMSG: registers.rdx}.get(registers.orig_rax, 0)
    return bool(open_flags(pid, registers.rdi) & os.O_NONBLOCK or told & socket.MSG_DONTWAIT)


def _parts(tracee: Tracee, registers: Registers) -> list[Part]:
    """The memory that the call was given."""
    if registers.orig_rax == _GETRANDOM:
        return [(registers.rdi, registers.rsi)]
    address, count = registers.rsi, registers.rdx
    if registers.orig_rax not in (WRITEV, SENDMSG):
        return [(address, count)]
    if registers.orig_rax == SENDMSG:
        address, count = IOV.unpack(tracee.read(address + MESSAGE_IOV_OFFSET, IOV.size))
    return list(IOV.iter_unpack(tracee.read(address, IOV.size * min(count, _PARTS_MAX))))


def _after(done: int, parts: list[Part]) -> list[Part]:
    """What is left of the parts behind the first `done` bytes."""
    rest = []
    for address, length in parts:
        skipped = min(done, length)
        done -= skipped
        if length > skipped:
            rest.append((address + skipped, length - skipped))
    return rest


def _fill(tracee: Tracee, rest: list[Part], source: Callable[[int], bytes]) -> int:
    """Put bytes of `source` there; returns how many."""
    for address, length in rest:
        for at in range(0, length, _CHUNK_BYTES):
            tracee.write(address + at, source(min(_CHUNK_BYTES, length - at)))
    return sum(length for _, length in rest)
