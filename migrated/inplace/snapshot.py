"""Stop a body and read it: its state as one record, and its memory as a stream of pages.

All threads stay stopped by ptrace from construction until `release`. Injected calls use one scratch page in the body,
which is unmapped before the mappings are listed. The body is otherwise unchanged.
"""

import contextlib
import os
import signal
import struct
from collections.abc import Iterator, Sequence

from migrated.core.errors import CaptureFailed, ProcessGone
from migrated.core.stop_state import STOPS
from migrated.core.x86 import Call
from migrated.deputy.pending_signals import is_timer
from migrated.images.processes import signal_number
from migrated.inplace.confinement import read_confinement
from migrated.inplace.replace_exe import read_program
from migrated.inplace.sparse_file import CHUNK_BYTES, data_in
from migrated.linux.cpuid import this_processor
from migrated.linux.seccomp_notify import FILTERS_OF_A_JAIL
from migrated.linux.syscalls import PR_GET_PDEATHSIG, user_siginfo
from migrated.probe.maps import Mapping, read_locked, read_mappings, read_status
from migrated.probe.pagemap import own_pages
from migrated.probe.paths import read_own_links
from migrated.probe.status import read_comm
from migrated.probe.timed_waits import Wait
from migrated.ptrace.capabilities import read_thread_credentials
from migrated.ptrace.fd_state import read_limits, read_open_files
from migrated.ptrace.guard_regions import read_guards
from migrated.ptrace.madvise import MemorySettings, read_memory_settings
from migrated.ptrace.posix_timers import capture_timers
from migrated.ptrace.process_state import BodyState, ThreadState, Timer
from migrated.ptrace.restart_registers import with_time_left
from migrated.ptrace.resume_syscall import resume_interrupted_call
from migrated.ptrace.scratch import scratch_in
from migrated.ptrace.seize import Freezable, release_all, seize_tree
from migrated.ptrace.timer_overruns import carry_overruns
from migrated.ptrace.tracee import Tracee
from migrated.ptrace.vdso import leave_vdso, read_vdso, without_proxy
from omprotocol.errors import MosixError

_PR_GET_DUMPABLE, _PR_GET_CHILD_SUBREAPER, _PR_GET_TID_ADDRESS = 3, 37, 40
_PERSONALITY_QUERY = 0xFFFF_FFFF
_SIGCHLD = 17
_WALL = 0x40000000


class BodySnapshot:
    """One stopped body. `state` is complete after construction; the caller must call `release`."""

    def __init__(self, pid: int, freezer: Freezable | None = None, held: list[Tracee] | None = None) -> None:
        """Stop and read the process `pid` (in the caller's PID namespace). Blocks for a few milliseconds.

        With `freezer` the body must be frozen, and is thawed once it is seized. `held`: its threads, if they are
        already stopped. Raises ProcessGone or CaptureFailed; the body then keeps running.
        """
        self.pid = pid
        self.waits: list[Wait] = []
        """The timed waits that `release` resumes with their remaining time."""
        self._tracees = held if held is not None else _seized([pid], freezer)[pid]
        try:
            for tracee in self._tracees:
                tracee.prepare()
            leave_vdso(self._tracees)
            self.state = self._read()
            carry_overruns(self._tracees, self.state)
        except BaseException as error:
            self.release(kill=False)
            if isinstance(error, MosixError) or not isinstance(error, Exception):
                raise
            raise CaptureFailed(pid, str(error)) from error

    @classmethod
    def of_tree(cls, pids: Sequence[int], freezer: Freezable) -> dict[int, BodySnapshot]:
        """Take consistent snapshots of a frozen process tree (root first), by PID. Raises as the constructor does."""
        held = _seized(pids, freezer)
        taken: dict[int, BodySnapshot] = {}
        try:
            for pid in list(held):
                taken[pid] = cls(pid, held=held.pop(pid))
        except BaseException:
            for tracees in held.values():
                release_all(tracees)
            for snapshot in taken.values():
                snapshot.release(kill=False)
            raise
        return taken

    @property
    def threads(self) -> Sequence[Tracee]:
        """The prepared threads, the main thread first."""
        return self._tracees

    def pages(self, told: set[tuple[int, int]] | None = None) -> Iterator[tuple[int, bytes]]:
        """Yield (address, data) for the body's anonymous pages and its changed pages of private file mappings.

        Chunks have at most CHUNK_BYTES; shared memory comes last. `told`: (inode, offset) of the shared memory already
        read from other processes of the tree; it is skipped, and the set is updated. Raises OSError, ProcessGone.
        """
        memory = os.open(f"/proc/{self.pid}/mem", os.O_RDONLY | os.O_CLOEXEC)
        try:
            private = [one for one in self.state.mappings if not one.is_special and not one.is_shared]
            for start, length in own_pages(self.pid, [(one.start, one.end - one.start) for one in private]):
                yield from _chunks(memory, start, start + length)
        finally:
            os.close(memory)
        yield from self.shared_pages(set() if told is None else told)

    def shared_pages(self, told: set[tuple[int, int]]) -> Iterator[tuple[int, bytes]]:
        """Like `pages`, for shared anonymous memory only."""
        for mapping in self.state.mappings:
            if mapping.is_shared_anonymous and (mapping.inode, mapping.offset) not in told:
                told.add((mapping.inode, mapping.offset))
                yield from _shared_pages(self.pid, mapping)

    def release(self, kill: bool) -> None:
        """Let the body continue unchanged, or kill it with SIGKILL. Harmless if it is gone or already released."""
        tracees, self._tracees = self._tracees, []
        if kill and tracees:
            try:
                os.kill(self.pid, 9)
            except ProcessLookupError:
                pass
        for tracee in tracees:
            with contextlib.suppress(OSError, MosixError):
                try:
                    resume_interrupted_call(tracee, self.waits)
                finally:
                    tracee.put_back()
        release_all(tracees)
        if kill:
            _reap(self.pid, [tracee.tid for tracee in tracees])

    def _read(self) -> BodyState:
        main = self._tracees[0]
        status = read_status(self.pid)
        with scratch_in(main) as scratch:
            inside = int(status.get("NSpid", str(self.pid)).split()[-1])
            caught = int(status["SigCgt"], 16) | int(status["SigIgn"], 16) | 1 << (_SIGCHLD - 1)
            actions = {}
            for signo in range(1, 65):
                if caught >> (signo - 1) & 1 and signo not in (9, 19):
                    main.call(Call.RT_SIGACTION, signo, 0, scratch, 8)
                    actions[signo] = main.read(scratch, 32)
            interval_timers, timers, (pending, *signals) = self._timers_and_signals(main, scratch)
            threads = [self._thread(*one, scratch) for one in zip(self._tracees, signals, strict=True)]
            brk = main.call(Call.BRK, 0)
            dumpable = main.call(Call.PRCTL, _PR_GET_DUMPABLE)
            is_subreaper = _prctl_int(main, _PR_GET_CHILD_SUBREAPER, scratch)
        mappings = without_proxy(self.pid, read_mappings(self.pid))
        filters = max(int(read_status(tracee.tid).get("Seccomp_filters", "0")) for tracee in self._tracees)
        cwd, executable, root = read_own_links(self.pid, ["cwd", "exe", "root"])
        return BodyState(
            pid=inside,
            threads=threads,
            mappings=mappings,
            vdso=read_vdso(self.pid, mappings),
            brk=brk,
            actions=actions,
            interval_timers=interval_timers,
            timers=timers,
            pending=self._still_pending(pending),
            stop_signal=main.stop_signal,
            files=read_open_files(self.pid),
            cwd=cwd,
            root=root,
            umask=int(status["Umask"], 8),
            limits=read_limits(self.pid),
            dumpable=dumpable,
            is_subreaper=is_subreaper,
            program=read_program(self.pid, executable, mappings),
            locked=read_locked(self.pid),
            guards=read_guards(self.pid),
            confined=read_confinement(self.pid),
            ceilings={number: hard for number, (_, hard) in read_limits(os.getpid()).items()},
            filters=filters,
            # Its own seccomp filter might kill it for these calls, and rules out a restore in place anyway.
            wishes=read_memory_settings(main) if filters <= FILTERS_OF_A_JAIL else MemorySettings(),
        )

    def _still_pending(self, pending: list[bytes]) -> list[bytes]:
        """Add an intercepted SIGSTOP to `pending`. If the process is already stopped, remove stop signals instead."""
        if self._tracees[0].stop_signal:
            return [info for info in pending if signal_number(info) not in STOPS]
        is_stopping = any(tracee.swallowed for tracee in self._tracees)
        return [*pending, user_siginfo(signal.SIGSTOP, 0, 0, 0)] if is_stopping else pending

    def _timers_and_signals(self, main: Tracee, scratch: int) -> tuple[list[bytes], list[Timer], list[list[bytes]]]:
        """Read the interval timers, POSIX timers and pending signals (see `_signals`) consistently.

        Retries if a timer expires between the reads, because its signal would be duplicated or lost.  Other signals
        may keep arriving.
        """
        signals = self._signals()
        while True:
            interval_timers = []
            for which in range(3):
                main.call(Call.GETITIMER, which, scratch)
                interval_timers.append(main.read(scratch, 32))
            timers = capture_timers(main, scratch)
            before, signals = signals, self._signals()
            if _from_timers(signals) == _from_timers(before):
                return interval_timers, timers, signals

    def _signals(self) -> list[list[bytes]]:
        """Return the pending signals of the process, followed by those of each thread."""
        return [self._tracees[0].pending(shared=True), *(tracee.pending(shared=False) for tracee in self._tracees)]

    def _thread(self, tracee: Tracee, pending: list[bytes], scratch: int) -> ThreadState:
        assert tracee.saved is not None
        registers, rseq = tracee.saved.copy(), tracee.rseq()
        tracee.call(Call.SIGALTSTACK, 0, scratch)
        alternate = tracee.read(scratch, 24)
        tracee.call(Call.GET_ROBUST_LIST, 0, scratch, scratch + 8)
        head, size = struct.unpack("QQ", tracee.read(scratch, 16))
        tracee.call(Call.PRCTL, _PR_GET_TID_ADDRESS, scratch)
        (clear_tid,) = struct.unpack("Q", tracee.read(scratch, 8))
        return ThreadState(
            tid=self._namespace_tid(tracee.tid),
            name=read_comm(f"{self.pid}/task/{tracee.tid}"),
            registers=bytes(registers),
            xstate=tracee.xstate(),
            mask=tracee.saved_mask,
            rseq=(rseq.address, rseq.size, rseq.signature),
            alternate_stack=alternate,
            robust_list=(head, size),
            clear_tid=clear_tid,
            pending=pending,
            rights=read_thread_credentials(tracee),
            death_signal=_prctl_int(tracee, PR_GET_PDEATHSIG, scratch),
            personality=tracee.call(Call.PERSONALITY, _PERSONALITY_QUERY),
            nice=os.getpriority(os.PRIO_PROCESS, tracee.tid),
            xsave_layout=this_processor().xsave,
        )

    def _namespace_tid(self, tid: int) -> int:
        """Translate a thread ID from the caller's PID namespace into the body's."""
        return int(read_status(tid).get("NSpid", str(tid)).split()[-1])


def set_remaining_timeouts(snapshots: dict[int, BodySnapshot], waits: list[Wait]) -> None:
    """Set the remaining timeout of each interrupted system call, for its restart on either node."""
    by_thread = {(wait.pid, wait.own_tid): wait for wait in waits}
    for pid, snapshot in snapshots.items():
        snapshot.waits = waits
        for thread in snapshot.state.threads:
            if (wait := by_thread.get((pid, thread.tid))) is not None:
                thread.registers = with_time_left(thread.registers, wait)


def _prctl_int(tracee: Tracee, option: int, scratch: int) -> int:
    """Return the result of a prctl(2) option that writes an int through its pointer argument."""
    tracee.call(Call.PRCTL, option, scratch)
    return int(struct.unpack("i", tracee.read(scratch, 4))[0])


def _seized(pids: Sequence[int], freezer: Freezable | None) -> dict[int, list[Tracee]]:
    try:
        return seize_tree(pids, freezer)
    except (OSError, TimeoutError) as error:
        if freezer is not None:
            freezer.thaw()
        raise CaptureFailed(pids[0], str(error)) from error


def _reap(pid: int, tids: list[int]) -> None:
    """Reap killed threads: a traced thread stays a zombie, and keeps its PID namespace, until its tracer waits."""
    for tid in sorted(tids, key=lambda tid: tid == pid):
        try:
            os.waitpid(tid, _WALL)
        except ChildProcessError:
            continue


def _shared_pages(pid: int, mapping: Mapping) -> Iterator[tuple[int, bytes]]:
    """Yield the contents of a shared mapping, including pages that only other processes have touched."""
    memory = os.open(f"/proc/{pid}/map_files/{mapping.start:x}-{mapping.end:x}", os.O_RDONLY | os.O_CLOEXEC)
    try:
        for at, data in data_in(memory, mapping.offset, mapping.offset + mapping.end - mapping.start):
            yield mapping.start + at - mapping.offset, data
    finally:
        os.close(memory)


def _chunks(memory: int, address: int, end: int) -> Iterator[tuple[int, bytes]]:
    while address < end:
        data = os.pread(memory, min(CHUNK_BYTES, end - address), address)
        if not data:
            raise ProcessGone(0)
        yield address, data
        address += len(data)


def _from_timers(queues: list[list[bytes]]) -> list[bytes]:
    return [info for queue in queues for info in queue if is_timer(*struct.unpack_from("=i4xi", info))]
