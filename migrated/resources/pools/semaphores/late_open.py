"""Gives a substitute to a thread that opens a semaphore on its host, as the result of the mmap(2) in sem_open(3)."""

import contextlib
from collections.abc import Callable

from migrated.core.x86 import ERESTARTNOINTR, WORD, Call
from migrated.probe.maps import read_status
from migrated.ptrace.seize import release_all, seize_tree
from migrated.ptrace.short_transfers import repair_threads
from migrated.ptrace.tracee import PatientTracee, Tracee
from migrated.resources.pools.semaphores.hooks import hook_process
from migrated.resources.pools.semaphores.substitutes import new_substitute, substitutes_of


def return_substitute(tid: int, number: int, restart: Callable[[], None]) -> None:
    """Make the intercepted call of the thread return a substitute.  `restart` ends it with ERESTARTNOINTR.  Blocks.

    Raises OSError, ValueError, ProcessGone.  If `restart` has been called by then, the thread repeats its call.
    """
    pid = int(read_status(tid)["Tgid"])
    is_hooked = bool(substitutes_of(pid))
    caller = PatientTracee(tid)
    threads: list[Tracee] = [caller]
    try:
        caller.interrupt()
        restart()
        caller.wait_stopped()
        if not is_hooked:
            threads += seize_tree([pid], skipped={tid})[pid]
            repair_threads(pid, threads[1:])
        with contextlib.ExitStack() as prepared:
            for thread in threads:
                prepared.callback(thread.put_back)
                thread.prepare()
            assert caller.saved is not None
            if (caller.saved.orig_rax, caller.saved.rax) != (Call.MMAP, WORD + 1 - ERESTARTNOINTR):
                raise ValueError("the thread has left its call")
            if not is_hooked:
                hook_process(threads, ())
            caller.saved.rax, caller.saved.orig_rax = new_substitute(caller, number), WORD
    finally:
        release_all(sorted(threads, key=lambda thread: thread.tid != pid))
