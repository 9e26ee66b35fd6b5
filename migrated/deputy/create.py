"""Turn a frozen process into the deputy of its body.

Every step before the memory is dropped registers how to undo it, so a failure leaves the process as it was. Once
dropping has begun there is no way back, and only ProcessGone is raised.
"""

import contextlib
import os
import signal
import struct
import threading
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import msgspec

from migrated.core.errors import DeputyCreationFailed, ProcessGone
from migrated.core.page_runs import Run, split
from migrated.core.x86 import ALL_SIGNALS, PAGE_BYTES, WORD, Call, Registers
from migrated.deputy.blob import CODE, PARK_OFFSET, RUN_OFFSET, SITE_OFFSET
from migrated.deputy.outbox import OUTBOX_OFFSET, take_unsent
from migrated.images.processes import signal_number
from migrated.linux.syscalls import PR_GET_PDEATHSIG, PR_SET_PDEATHSIG
from migrated.probe.fds import descriptor_limit
from migrated.probe.maps import argument_range, read_layout, read_mappings, read_stat, read_status, read_timers, without
from migrated.ptrace.freezer import Freezer
from migrated.ptrace.seize import release_all, seize_tree
from migrated.ptrace.tracee import InjectedCallFailed, Tracee
from omprotocol.errors import MosixError

_AF_UNIX, _SOCK_SEQPACKET, _SOCK_CLOEXEC = 1, 5, 0o2000000
_F_DUPFD_CLOEXEC = 1030
_SFD_NONBLOCK, _SFD_CLOEXEC = 0o4000, 0o2000000
_PROT_RX, _PROT_RW = 5, 3
_MAP_PRIVATE_ANONYMOUS, _MAP_GROWSDOWN, _MAP_NORESERVE = 0x22, 0x100, 0x4000
_MADV_DONTNEED, _MADV_DONTNEED_LOCKED = 4, 24
# The deputy's descriptors stay below the usual limit, since the kernel's table takes 8 bytes per number.  A body that
# uses the same numbers cannot be restored in place.
_FD_CEILING = 1024
_OWN_FDS = 3
_EFLAGS_PLAIN = 0x202
_SIG_IGN = 1
_CODE_HINT = 0x7FFB_FF78_0000
"""Preferred address of the deputy's pages, which no program that the body starts may get.  It is in the guard gap
between the lowest place of an 8 MiB stack and the highest of a library.  Source: mmap_base in arch/x86/mm/mmap.c."""


class Deputy(msgspec.Struct, frozen=True):
    """The record of one deputy. It is stored as JSON and outlives the shim.

    Descriptor numbers and addresses are those in the deputy. `threads`: IDs of the parked threads. `pending`,
    `pending_codes`: numbers and siginfo codes of the signals that were pending when it became a deputy. `was_stopped`:
    a signal had stopped it at that time. `arguments`: start and end of its original command line. `death_signal`: the
    signal it receives when its parent exits.
    """

    pid: int
    deputy_fd: int
    shim_fd: int
    signal_fd: int
    code: int
    stack: int
    threads: list[int]
    descriptors: list[int]
    pending: list[int]
    pending_codes: list[int]
    start_ticks: int = 0
    arguments: tuple[int, int] = (0, 0)
    was_stopped: bool = False
    death_signal: int = 0

    @property
    def own_fds(self) -> frozenset[int]:
        """The descriptors that belong to the deputy, not to the process."""
        return frozenset((self.deputy_fd, self.shim_fd, self.signal_fd))

    @property
    def site(self) -> int:
        """Address of a `syscall` instruction in the deputy's page."""
        return self.code + SITE_OFFSET

    @property
    def own_ranges(self) -> tuple[tuple[int, int], ...]:
        """The deputy's pages: (start, end) each."""
        return ((self.code, self.code + PAGE_BYTES), (self.stack, self.stack + PAGE_BYTES))

    def to_json(self) -> dict[str, Any]:
        """The record as plain JSON types."""
        record: dict[str, Any] = msgspec.to_builtins(self)
        return record

    @classmethod
    def from_json(cls, record: dict[str, Any]) -> Deputy:
        """Rebuild the record from the result of `to_json`. Raises msgspec.ValidationError."""
        return msgspec.convert(record, cls)


def check_is_deputy(deputy: Deputy) -> None:
    """Raise ProcessGone unless the process, which ptrace has stopped, still has the deputy's page of code.

    Its user can rewrite that page, and so have it execute a set-user-ID program, whose state we must not touch.
    """
    page = (one for one in read_layout(deputy.pid) if one.start <= deputy.code < one.end)
    if not any("x" in one.flags and one.name in ("", "[heap]") for one in page):
        raise ProcessGone(deputy.pid)


Fault = Callable[[str], None]


def _no_fault(step: str) -> None:
    pass


def make_deputy(pid: int, freezer: Freezer, *, thaw_on_failure: bool = False, fault: Fault = _no_fault) -> Deputy:
    """Turn the frozen process `pid` into a deputy and release the freezer. Blocks for about 10 ms.

    Raises DeputyCreationFailed with the process unharmed. It is then still frozen, because its body may be running
    elsewhere; with `thaw_on_failure` it is running and out of the freezer. Raises ProcessGone with the freezer
    released. `fault` is called with the name of each step before that step, so that a test can make it fail.
    """
    return make_deputies([pid], freezer, thaw_on_failure=thaw_on_failure, fault=fault)[pid]


def make_deputies(
    pids: Sequence[int],
    freezer: Freezer | None,
    *,
    thaw_on_failure: bool = False,
    fault: Fault = _no_fault,
    kept: Sequence[Run] = (),
) -> dict[int, Deputy]:
    """Like `make_deputy` for a process tree in one freezer, root first: all become deputies, or none does.

    Descendants that have been killed meanwhile are left out; ProcessGone is raised only for the root.  Processes that
    run no code of their own, as a held process, need no freezer.  `kept`: pages that the root does not drop.
    """
    try:
        return _convert_tree(pids, freezer, fault, kept)
    except DeputyCreationFailed:
        if thaw_on_failure:
            _release_quietly(freezer)
        raise
    except ProcessGone:
        _release_quietly(freezer)
        raise


def _convert_tree(pids: Sequence[int], freezer: Freezer | None, fault: Fault, kept: Sequence[Run]) -> dict[int, Deputy]:
    root = pids[0]
    try:
        for pid in pids:
            _refuse_unsuitable(pid, root)
        tree = seize_tree(pids, freezer)
    except ProcessGone:
        raise
    except (OSError, MosixError) as error:
        raise DeputyCreationFailed(root, str(error)) from error
    all_threads = [tracee for tracees in tree.values() for tracee in tracees]
    try:
        with contextlib.ExitStack() as undo:
            records: dict[int, Deputy] = {}
            for pid, tracees in tree.items():
                with _ignore_dead_descendant(pid, root):
                    records[pid] = _prepare(pid, tracees, undo, fault)
            undo.pop_all()
    except BaseException as error:
        # Freeze before detaching, so that no thread runs an instruction.
        if freezer is not None:
            freezer.refreeze()
        release_all(all_threads)
        if isinstance(error, ProcessGone) or not isinstance(error, Exception):
            raise
        raise DeputyCreationFailed(root, str(error)) from error
    # Leaving a cgroup takes about 10 ms, as long as dropping the memory does, so do both at once.
    leaving = threading.Thread(target=_release_quietly, args=(freezer,), name="leave the freezer")
    with contextlib.suppress(RuntimeError):  # cannot start a thread; raising would let the original run
        leaving.start()
    try:
        for pid, tracees in tree.items():
            try:
                if pid in records:
                    if pid != root and records[pid].death_signal:  # the body gets this signal on the host
                        _quietly(tracees[0].call, Call.PRCTL, PR_SET_PDEATHSIG, 0)
                    become_deputy(pid, tracees, records[pid], kept if pid == root else ())
                    continue
            except ProcessGone:
                if pid == root:
                    raise
            release_all(tracees)
    except BaseException:
        release_all(all_threads)
        raise
    finally:
        if leaving.is_alive():
            leaving.join()
        _release_quietly(freezer)
    return records


@contextlib.contextmanager
def _ignore_dead_descendant(pid: int, root: int) -> Iterator[None]:
    """Ignore the death of a descendant, which supervision notices later. Only the root's death ends the move."""
    try:
        yield
    except ProcessGone:
        if pid == root:
            raise


def _release_quietly(freezer: Freezer | None) -> None:
    if freezer is not None:
        with contextlib.suppress(OSError, MosixError):
            freezer.release()


def _refuse_unsuitable(pid: int, root: int) -> None:
    with _ignore_dead_descendant(pid, root):
        status = read_status(pid)
        if status.get("Seccomp", "0") != "0":
            raise DeputyCreationFailed(pid, "its system calls are restricted by seccomp")
        if status.get("State", "").startswith(("Z", "X")):
            raise ProcessGone(pid)


def _prepare(pid: int, tracees: list[Tracee], undo: contextlib.ExitStack, fault: Fault) -> Deputy:
    """Do all steps that can fail, and register on `undo` how to revert each."""
    main = tracees[0]
    fault("prepare")
    pending = [info for shared in (True, False) for info in main.pending(shared)]
    own_before = _descriptors(pid)
    for tracee in tracees:
        undo.callback(_quietly, tracee.put_back)
        tracee.prepare()
    fault("pages")
    code, stack = _map_pages(main, undo)
    main.write(code, CODE)
    fault("channel")
    fds = open_channel(main, stack, undo)
    for tracee in tracees:
        fault("rseq")
        registration = tracee.rseq()
        if registration.address:
            tracee.unregister_rseq(registration)
            undo.callback(_quietly, tracee.register_rseq, registration)
    main.call(Call.PRCTL, PR_GET_PDEATHSIG, stack)
    (death_signal,) = struct.unpack("i", main.read(stack, 4))
    fault("ready")
    stat = read_stat(pid)
    return Deputy(
        start_ticks=stat.start_ticks,
        arguments=(stat.arg_start, stat.arg_end),
        was_stopped=bool(main.stop_signal or main.swallowed),
        death_signal=death_signal,
        pid=pid,
        deputy_fd=fds[0],
        shim_fd=fds[1],
        signal_fd=fds[2],
        code=code,
        stack=stack,
        threads=[tracee.tid for tracee in tracees[1:]],
        descriptors=own_before,
        pending=[struct.unpack_from("i", info)[0] for info in pending],
        pending_codes=[struct.unpack_from("i", info, 8)[0] for info in pending],
    )


def _map_pages(main: Tracee, undo: contextlib.ExitStack) -> tuple[int, int]:
    """Map the deputy's code and stack pages, and return their addresses.

    The body is already running, so this must succeed wherever CRIU could map its own pages. Hence no page is both
    writable and executable (PR_SET_MDWE), and none needs room within RLIMIT_DATA.
    """

    def page(hint: int, protection: int, flags: int) -> int:
        address = main.call(Call.MMAP, hint, PAGE_BYTES, protection, _MAP_PRIVATE_ANONYMOUS | flags, WORD, 0)
        undo.callback(_quietly, main.call, Call.MUNMAP, address, PAGE_BYTES)
        return address

    code = page(_CODE_HINT, _PROT_RX, _MAP_NORESERVE)  # the flag prevents merging with other injected code
    try:
        return code, page(code + 2 * PAGE_BYTES, _PROT_RW, 0)
    except InjectedCallFailed:
        return code, page(code + 2 * PAGE_BYTES, _PROT_RW, _MAP_GROWSDOWN)  # a stack does not count as data


def open_channel(main: Tracee, scratch: int, undo: contextlib.ExitStack) -> list[int]:
    """Create the deputy's socket pair and signalfd, at numbers that the process is unlikely to use itself.

    Returns the descriptors of the deputy's end, the shim's end and the signalfd.
    """
    base = max(min(descriptor_limit(main.tid), _FD_CEILING) - 2 * _OWN_FDS, 3)
    main.call(Call.SOCKETPAIR, _AF_UNIX, _SOCK_SEQPACKET | _SOCK_CLOEXEC, 0, scratch)
    low = list(struct.unpack("ii", main.read(scratch, 8)))
    for fd in low:
        undo.callback(_quietly, main.call, Call.CLOSE, fd)
    main.write(scratch, struct.pack("Q", ALL_SIGNALS))
    low.append(main.call(Call.SIGNALFD4, WORD, scratch, 8, _SFD_NONBLOCK | _SFD_CLOEXEC))
    undo.callback(_quietly, main.call, Call.CLOSE, low[-1])
    high = []
    for fd in low:
        try:
            high.append(main.call(Call.FCNTL, fd, _F_DUPFD_CLOEXEC, base))
        except InjectedCallFailed:  # no free number at or above `base`
            high.append(main.call(Call.FCNTL, fd, _F_DUPFD_CLOEXEC, 0))
        undo.callback(_quietly, main.call, Call.CLOSE, high[-1])
    for fd in low:
        main.call(Call.CLOSE, fd)
    main.write(scratch, bytes(8))
    return high


def _descriptors(pid: int) -> list[int]:
    try:
        return sorted(int(name) for name in os.listdir(f"/proc/{pid}/fd"))
    except FileNotFoundError as error:
        raise ProcessGone(pid) from error


def _quietly(action: Callable[..., Any], *arguments: Any) -> None:
    """Call `action` and ignore its failure, so that the remaining steps still run."""
    with contextlib.suppress(OSError, MosixError):
        action(*arguments)


def become_deputy(pid: int, tracees: list[Tracee], record: Deputy, kept: Sequence[Run] = ()) -> None:
    """Disarm the timers, drop all memory but `kept`, and start the deputy's code.

    Irreversible; raises only ProcessGone.
    """
    main = tracees[0]
    zeros = record.stack + PAGE_BYTES // 2
    for which in range(3):
        _quietly(main.call, Call.SETITIMER, which, zeros, 0)
    for timer in read_timers(pid):  # disarmed, not deleted: see ptrace/posix_timers.py
        _quietly(main.call, Call.TIMER_SETTIME, int(timer["ID"]), 0, zeros, 0)
    for tracee in tracees[1:]:
        _quietly(_discard_thread_signals, tracee, record.stack)
    # Ignore SIGCHLD so that child deputies are reaped automatically: the body waits for its children on the host.
    _quietly(main.write, record.stack, struct.pack("4Q", _SIG_IGN, 0, 0, 0))
    _quietly(main.call, Call.RT_SIGACTION, signal.SIGCHLD, record.stack, 0, 8)
    for mapping in read_mappings(pid):
        # MADV_DONTNEED would not free these, and MADV_REMOVE would erase dormant memory for its other users.
        if mapping.is_shared_anonymous:
            _quietly(main.call, Call.MUNMAP, mapping.start, mapping.end - mapping.start)
    for start, end in _droppable(pid, record.own_ranges):
        for low, length, is_kept in split(start, end - start, kept):
            if not is_kept:
                _drop(main, low, low + length)
    run_as_deputy(tracees, record)


def _discard_thread_signals(thread: Tracee, scratch: int) -> None:
    """Discard the signals pending for this thread alone.

    The body has them too. A parked thread does not consume them, so they would be delivered again after the return.
    """
    for info in thread.pending(shared=False):
        thread.write(scratch, struct.pack("3Q", 1 << (signal_number(info) - 1), 0, 0))  # signal set, zero timeout
        thread.call(Call.RT_SIGTIMEDWAIT, scratch, 0, scratch + 8, 8)


def run_as_deputy(tracees: list[Tracee], record: Deputy) -> None:
    """Point the prepared threads at the deputy's code and detach from them. Raises ProcessGone."""
    main = tracees[0]
    for tracee in tracees[1:]:
        with contextlib.suppress(ProcessGone):
            tracee.set_registers(_entry(tracee, record.code + PARK_OFFSET))
    registers = _entry(main, record.code + RUN_OFFSET)
    registers.rdi, registers.rsi = record.deputy_fd, record.signal_fd
    registers.rdx = registers.rsp = record.stack + OUTBOX_OFFSET
    main.set_registers(registers)
    release_all(tracees)


def start_copy_of_deputy(child: Tracee, parent: Deputy) -> Deputy:
    """Give a prepared child of the deputy `parent` a channel of its own, and start the deputy's code in it.

    Raises ProcessGone, OSError, TimeoutError; the child is still traced then.
    """
    deputy_fd, shim_fd, signal_fd = open_channel(child, parent.stack, contextlib.ExitStack())
    record = msgspec.structs.replace(
        parent,
        pid=child.tid,
        deputy_fd=deputy_fd,
        shim_fd=shim_fd,
        signal_fd=signal_fd,
        threads=[],
        pending=[],
        pending_codes=[],
        start_ticks=read_stat(child.tid).start_ticks,
    )
    take_unsent(child.tid, record.stack)  # it is its parent's
    run_as_deputy([child], record)
    return record


def _entry(tracee: Tracee, address: int) -> Registers:
    assert tracee.saved is not None
    registers = tracee.saved.copy()
    registers.rip, registers.eflags, registers.rax, registers.orig_rax = address, _EFLAGS_PLAIN, 0, WORD
    return registers


def _droppable(pid: int, own: tuple[tuple[int, int], ...]) -> list[tuple[int, int]]:
    """Return the ranges to drop: all but the kernel's mappings, the deputy's pages, and argv and environ (for ps)."""
    first, last = argument_range(pid)
    keep = (first & -PAGE_BYTES, -(-last // PAGE_BYTES) * PAGE_BYTES)
    ranges: list[tuple[int, int]] = []
    for mapping in without(read_mappings(pid), *own, keep):
        if mapping.is_special:
            continue
        if ranges and ranges[-1][1] == mapping.start:
            ranges[-1] = (ranges[-1][0], mapping.end)
        else:
            ranges.append((mapping.start, mapping.end))
    return ranges


def _drop(main: Tracee, start: int, end: int) -> None:
    """Drop the pages of a range. The contents of shared mappings remain in their file or shared memory object."""
    try:
        main.call(Call.MADVISE, start, end - start, _MADV_DONTNEED)
    except OSError:
        # The range has locked or huge pages (EINVAL): go mapping by mapping, with MADV_DONTNEED_LOCKED if needed.
        for mapping in read_mappings(main.tid):
            low, high = max(start, mapping.start), min(end, mapping.end)
            if low >= high:
                continue
            for advice in (_MADV_DONTNEED, _MADV_DONTNEED_LOCKED):
                with contextlib.suppress(OSError):
                    main.call(Call.MADVISE, low, high - low, advice)
                    break
            else:
                _quietly(main.call, Call.MUNLOCK, low, high - low)
                _quietly(main.call, Call.MADVISE, low, high - low, _MADV_DONTNEED)
