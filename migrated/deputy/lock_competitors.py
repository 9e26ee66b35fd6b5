"""Keeps all other processes from locking a file while a write lock on a part of it changes its owner.

The kernel cannot transfer a lock.  So for that moment those that have the file open are stopped with ptrace, which they
do not notice, and those that open it wait.  If the shim dies, the kernel lets both go on.
"""

import contextlib
import os
import time
from collections.abc import Collection, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from migrated.core.errors import ProcessGone
from migrated.core.x86 import Call
from migrated.deputy import fanotify
from migrated.deputy.exit_delay import living_threads
from migrated.deputy.taken_locks import TakenLock
from migrated.linux import kernel_features
from migrated.linux.kernel_features import Feature
from migrated.probe.file_users import FileKey, descends_from, holders_of
from migrated.probe.maps import read_stat, read_status
from migrated.probe.status import read_syscall
from migrated.ptrace.seize import is_other_shim, release_all, seize_thread
from migrated.ptrace.short_transfers import repair_threads
from migrated.ptrace.tracee import Tracee
from omprotocol.timeouts import scaled

_STOP_TIMEOUT_S: Final = scaled(5.0)
_POLL_S: Final = 0.002


def can_stop_competitors() -> bool:
    """Whether this kernel has what `competitors_stopped` needs."""
    return kernel_features.has(Feature.OPEN_PERMISSION)


@contextlib.contextmanager
def competitors_stopped(locks: Sequence[TakenLock]) -> Iterator[None]:
    """While entered, only this process, its children and its tracees can lock these files, and nobody can open them.

    Blocks.  Raises TimeoutError; OSError, as when a debugger traces a competitor.
    """
    if not locks:
        yield
        return
    # A thread that has not stopped can be detached only by the end of its tracer, so the tracer is a thread of its own.
    with contextlib.closing(fanotify.FanotifyGroup()) as opens, ThreadPoolExecutor(1, "competitors") as tracer:
        for lock in locks:
            opens.mark(lock.fd, fanotify.OPEN_PERM)
        held: dict[int, dict[int, Tracee]] = {}
        try:
            tracer.submit(_stop_holders, {(lock.device, lock.inode) for lock in locks}, held).result()
            yield
        finally:
            tracer.submit(_release, held).result()


def _stop_holders(files: Collection[FileKey], held: dict[int, dict[int, Tracee]]) -> None:
    """Until they are stopped they can fork and create threads, so repeat until no new one appears."""
    deadline = time.monotonic() + _STOP_TIMEOUT_S
    while new := [(pid, tid) for pid in holders_of(files) for tid in _threads(pid) if tid not in held.get(pid, {})]:
        if time.monotonic() > deadline:
            raise TimeoutError("the other users of a file that it has locked keep changing")
        for pid, tid in new:
            with contextlib.suppress(ProcessGone):
                held.setdefault(pid, {})[tid] = tracee = seize_thread(tid)
                tracee.interrupt()
                _until_harmless(pid, tracee, deadline)


def _threads(pid: int) -> list[int]:
    """The living threads of a competitor.  Another shim takes no lock that it has not had."""
    with contextlib.suppress(ProcessGone):
        is_own = descends_from(pid, [os.getpid()]) or int(read_status(pid)["TracerPid"]) == os.getpid()
        return [] if is_own or is_other_shim(pid) else living_threads(pid)
    return []


def _until_harmless(pid: int, tracee: Tracee, deadline: float) -> None:
    """Wait until the thread has stopped, or sleeps in another call than fcntl(2) and will stop when that returns."""
    while not _has_stopped(pid, tracee):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # the next wait reports its end
            call = read_syscall(tracee.tid)
            if read_stat(tracee.tid).state == "D" and not call.is_running and call.number != Call.FCNTL:
                return
        if time.monotonic() > deadline:
            raise TimeoutError(f"process {pid}, which uses a file that it has locked, did not stop")


def _has_stopped(pid: int, tracee: Tracee) -> bool:
    if not tracee.stopped:
        with contextlib.suppress(TimeoutError):
            tracee.wait_stopped(_POLL_S)
            repair_threads(pid, [tracee])
    return tracee.stopped


def _release(held: dict[int, dict[int, Tracee]]) -> None:
    for pid, tracees in held.items():
        for tracee in tracees.values():
            with contextlib.suppress(ProcessGone):
                if _has_stopped(pid, tracee):
                    release_all([tracee])
