"""Reads a process's SEM_UNDO adjustments, and recreates them in its copy.

The kernel has no interface for reading them.  But unshare(CLONE_SYSVSEM) applies them at once, which shows in the
semaphores' values.  The process is then made to apply the opposite changes with SEM_UNDO, which restores both the
values and the adjustments.
Source: semop(2), unshare(2) on CLONE_SYSVSEM.
"""

from __future__ import annotations

import struct
from collections.abc import Collection, Sequence

from migrated.core.x86 import PAGE_BYTES, Call
from migrated.ptrace.scratch import scratch_in
from migrated.ptrace.seize import Freezable, release_all, seize_tree
from migrated.ptrace.tracee import Tracee

Undo = dict[int, dict[int, int]]
"""Semaphore set ID -> semaphore number -> the amount added to it when the process exits."""

_CLONE_SYSVSEM = 0x40000
_GETALL, _IPC_STAT = 13, 2
_SEM_UNDO, _IPC_NOWAIT = 0x1000, 0o4000
_NSEMS_OFFSET = 80
_OPERATIONS_MAX = 250
_VALUES_BYTES = 32000 * 2  # of the largest set
_SCRATCH_BYTES = -(-_VALUES_BYTES // PAGE_BYTES) * PAGE_BYTES


def read_undo(pids: Sequence[int], freezer: Freezable, sets: Collection[int]) -> dict[int, Undo]:
    """Read the adjustments of each process of a frozen tree on these sets, which nothing else may use meanwhile.

    The only lasting change is that each thread has its own undo list.  The tree is being frozen again on return, and
    the caller must wait for that.  Raises ProcessGone, OSError or TimeoutError.
    """
    if not sets:
        return {}
    tree = seize_tree(pids, freezer)
    threads = [tracee for tracees in tree.values() for tracee in tracees]
    try:
        for tracee in threads:
            tracee.prepare()
        found = {pid: undo_of(tracees, sets) for pid, tracees in tree.items()}
        return {pid: undo for pid, undo in found.items() if undo}
    finally:
        for tracee in threads:
            tracee.put_back()
        freezer.refreeze()
        release_all(threads)


def restore_undo(main: Tracee, undo: Undo) -> None:
    """Give these adjustments to a stopped process that has none, leaving the values unchanged.  Raises OSError."""
    main.prepare()
    try:
        give_undo(main, undo)
    finally:
        main.put_back()


def give_undo(main: Tracee, undo: Undo) -> None:
    """Like `restore_undo`, for a prepared process."""
    with scratch_in(main, _SCRATCH_BYTES) as scratch:
        for number, changes in undo.items():
            steps = []
            for at, change in changes.items():
                # Both in one semop, the increment first: no value may go below zero.
                back_and_forth = [(at, change, 0), (at, -change, _SEM_UNDO)]
                steps += sorted(back_and_forth, key=lambda step: -step[1])
            _operate(main, number, steps, scratch)


def undo_of(threads: Sequence[Tracee], sets: Collection[int]) -> Undo:
    """Like `read_undo`, for the prepared threads of one process."""
    main = threads[0]
    undo: Undo = {}
    with scratch_in(main, _SCRATCH_BYTES) as scratch:
        before = {number: _values(main, number, scratch) for number in sets}
        for thread in threads:
            thread.call(Call.UNSHARE, _CLONE_SYSVSEM)
        for number, values in before.items():
            after = _values(main, number, scratch)
            changed = {at: now - then for at, (then, now) in enumerate(zip(values, after, strict=True)) if now != then}
            _operate(main, number, [(at, -change, _SEM_UNDO) for at, change in changed.items()], scratch)
            if changed:
                undo[number] = changed
    return undo


def _values(main: Tracee, number: int, scratch: int) -> tuple[int, ...]:
    main.call(Call.SEMCTL, number, 0, _IPC_STAT, scratch)
    (count,) = struct.unpack("Q", main.read(scratch + _NSEMS_OFFSET, 8))
    main.call(Call.SEMCTL, number, 0, _GETALL, scratch)
    return struct.unpack(f"{count}H", main.read(scratch, 2 * count))


def _operate(main: Tracee, number: int, steps: list[tuple[int, int, int]], scratch: int) -> None:
    for first in range(0, len(steps), _OPERATIONS_MAX):
        part = steps[first : first + _OPERATIONS_MAX]
        main.write(scratch, b"".join(struct.pack("HhH", at, step, flag | _IPC_NOWAIT) for at, step, flag in part))
        main.call(Call.SEMOP, number, scratch, len(part))
