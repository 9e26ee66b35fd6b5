"""Writes a returning tree's pages from the page stream directly into its deputies.

For the rounds, a deputy is first given the body's large anonymous mappings at their own addresses.  It does not use
them, and the restore later keeps those that the body still has.  The host is trusted with its guest's memory only, so
every address is checked.

A deputy may have kept *inherited* pages, which it shares with its parent.  Such a page is written only if it differs.
"""

import contextlib
import threading
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Final

from migrated.core.page_runs import Run, size_of, union, within, without
from migrated.core.x86 import PAGE_BYTES, TASK_TOP, WORD, Call
from migrated.deputy.create import Deputy
from migrated.deputy.remote_calls import run_in_deputy
from migrated.inplace.restore_tree import TreeRestore
from migrated.memory.layout import HUGE_PAGES, NO_RESERVE, ranges_of
from migrated.memory.pages import extents, is_plain
from migrated.memory.process_vm import ProcessMemory
from migrated.memory.stream import RECORD_BYTES, StreamBroken, batches
from migrated.probe.maps import heap_start, read_layout
from migrated.ptrace.protected_pages import TracingThread
from migrated.ptrace.tracee import InjectedCallFailed, Tracee
from migrated.wire.memory_messages import Area
from omprotocol.errors import MosixError

_READ_WRITE, _FIXED_PRIVATE_ANONYMOUS, _MAP_NORESERVE = 3, 0x32, 0x4000
_MADV_DONTNEED, _MADV_HUGEPAGE = 4, 14
_DISCARD_BYTES: Final = 256 << 10
"""A shorter run of stale pages is overwritten with zeros, which is faster than an injected call."""


class DeputyMemory:
    """A Sink for one return, as a context manager.  If that is left by an exception, the deputies drop the rounds."""

    def __init__(self, inherited: Sequence[Run] = ()) -> None:
        self._kept = inherited
        self._inherited: dict[int, list[Run]] = {}
        """By PID, where a deputy may have inherited pages.  One that is forked for a new child has its parent's."""
        self.areas: dict[int, list[Run]] = {}
        """By PID, the ranges that were mapped for the rounds."""
        self._deputies: dict[int, Deputy] = {}
        self._allowed: dict[int, list[Run]] = {}
        self._opened: dict[int, ProcessMemory] = {}
        self._written: dict[int, list[Run]] = {}
        self._lock = threading.Lock()

    def __enter__(self) -> DeputyMemory:
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        for memory in self._opened.values():
            memory.close()
        for pid, areas in self.areas.items() if failure is not None else ():
            with contextlib.suppress(MosixError, OSError):  # it has ended, or keeps the memory until the next return
                run_in_deputy(pid, self._deputies[pid], partial(_drop_areas, areas=areas))

    def map_areas(self, areas: Mapping[int, list[Area]], deputies: Mapping[int, Deputy]) -> dict[int, list[Area]]:
        """Prepare for the rounds.  Returns the areas, by PID, for which there is room in the deputies."""
        mapped = {}
        for pid in areas.keys() & deputies.keys():
            with contextlib.suppress(MosixError, OSError):  # the return itself reports what is wrong with the deputy
                deputy = self._deputies[pid] = deputies[pid]
                if some := run_in_deputy(pid, deputy, partial(self._map_and_allow, areas=areas[pid])):
                    mapped[pid] = some
        return mapped

    def _map_and_allow(self, main: Tracee, areas: Sequence[Area]) -> list[Area]:
        """The memory is opened while the deputy is stopped, and so is known to be a deputy's."""
        if some := _map_areas(main, self._deputies[main.tid], areas, self._kept):
            self._inherited[main.tid] = list(self._kept)
            self.areas[main.tid] = union(ranges_of(some))
            self._allow(main.tid, self.areas[main.tid], is_held=False)
        return some

    def allow_all(self, deputies: Mapping[int, Deputy]) -> None:
        """Prepare for the last pass, which may write to all but the held deputies' own pages.  Raises OSError."""
        for pid, deputy in deputies.items():
            own = union((start, end - start) for start, end in deputy.own_ranges)
            self._allow(pid, without([(0, TASK_TOP)], own), is_held=True)

    def begin_last_pass(self, restore: TreeRestore) -> dict[int, list[Run]]:
        """Call `allow_all` for a restore that has begun.  Raises OSError.

        Returns, by PID, the inherited pages that are left.  The caller must `discard` those that it does not write.
        """
        self.allow_all(restore.deputies)
        self._inherited = {pid: without(self._kept, restore.replaced(pid)) for pid in restore.held}
        return self._inherited

    def take_written(self) -> dict[int, list[Run]]:
        """By PID, the pages written since the last call."""
        written, self._written = self._written, {}
        return {pid: union(runs) for pid, runs in written.items()}

    def is_ready(self, pid: int) -> bool:
        """Always true."""
        return True

    def write(self, pid: int, runs: Sequence[Run], data: memoryview) -> None:
        """Write pages into a deputy.  Raises OSError."""
        if without(runs, self._allowed.get(pid, [])) or pid not in self._opened:
            raise StreamBroken(f"pages at {runs[0][0]:#x} of process {pid} are not its own")
        with self._lock:
            self._written.setdefault(pid, []).extend(runs)
        if not within(runs, self._inherited.get(pid, [])):
            self._opened[pid].write(runs, data)
            return
        at = 0
        for address, length in runs:
            for start, part in self.differing(pid, address, data[at : at + length]):
                self._opened[pid].write([(start, len(part))], part)
            at += length

    def differing(self, pid: int, address: int, data: memoryview) -> Iterator[tuple[int, memoryview]]:
        """The parts of `data`, with their addresses, except for inherited pages that are equal.  Raises OSError."""
        equal: list[Run] = []
        for start, length in within([(address, len(data))], self._inherited.get(pid, [])):
            self._opened[pid].read([(start, length)], memoryview(present := bytearray(length)))
            equal += _equal_pages(start, present, data[start - address : start - address + length])
        for start, length in without([(address, len(data))], union(equal)):
            yield start, data[start - address : start - address + length]

    def discard(self, main: Tracee, runs: Sequence[Run]) -> None:
        """Make stale pages read as zeros.  `main`: the prepared deputy.  Raises OSError, ProcessGone."""
        runs = within(runs, extents(filter(is_plain, read_layout(main.tid)))) if runs else []
        for start, length in runs:
            if length >= _DISCARD_BYTES:
                main.call(Call.MADVISE, start, length, _MADV_DONTNEED)
        zeros = memoryview(bytearray(RECORD_BYTES if runs else 0))
        for batch in batches(run for run in runs if run[1] < _DISCARD_BYTES):
            self._opened[main.tid].write(batch, zeros[: size_of(batch)])

    def _allow(self, pid: int, runs: list[Run], *, is_held: bool) -> None:
        self._allowed[pid] = runs
        if (earlier := self._opened.pop(pid, None)) is not None:
            earlier.close()  # the deputy may have called execve(2) since
        tracer = TracingThread() if is_held else None
        self._opened[pid] = ProcessMemory(pid, keeps_sharing=True, may_exec=not is_held, tracer=tracer)


def _equal_pages(start: int, present: bytearray, wanted: memoryview) -> list[Run]:
    if present == wanted:
        return [(start, len(present))]
    offsets = range(0, len(present), PAGE_BYTES)
    return [(start + at, PAGE_BYTES) for at in offsets if present.startswith(wanted[at : at + PAGE_BYTES], at)]


def _map_areas(main: Tracee, deputy: Deputy, areas: Sequence[Area], inherited: Sequence[Run]) -> list[Area]:
    present = read_layout(main.tid)
    own = [(start, end - start) for start, end in deputy.own_ranges]
    free = without(
        [(0, TASK_TOP)], union(own, extents(one for one in present if one.is_special or one.name == "[stack]"))
    )
    anonymous = extents(filter(is_plain, present))
    mapped = []
    for area in areas:
        run = area.start, area.end - area.start
        if run[1] <= 0 or (area.start | area.end) % PAGE_BYTES or without([run], free):
            continue
        with contextlib.suppress(InjectedCallFailed):  # a resource limit: its pages come during the freeze
            if area.heap_start and area.heap_start == heap_start(main.tid):
                if main.call(Call.BRK, max(area.end, main.call(Call.BRK, 0))) < area.end:
                    continue
            elif within([run], anonymous) != [run]:
                flags = _FIXED_PRIVATE_ANONYMOUS | (_MAP_NORESERVE if NO_RESERVE in area.flags else 0)
                for part in without([run], anonymous) if within([run], inherited) else [run]:
                    main.call(Call.MMAP, *part, _READ_WRITE, flags, WORD, 0)
            main.call(Call.MPROTECT, *run, _READ_WRITE)  # nobody traces the deputy during the rounds
            mapped.append(area)
            if HUGE_PAGES in area.flags:
                main.call(Call.MADVISE, *run, _MADV_HUGEPAGE)
    return mapped


def _drop_areas(main: Tracee, areas: Sequence[Run]) -> None:
    for run in within(areas, extents(filter(is_plain, read_layout(main.tid)))):
        main.call(Call.MADVISE, *run, _MADV_DONTNEED)
