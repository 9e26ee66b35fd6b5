"""Replaces dormant memory by placeholders in a move, and maps it again in a restore in place."""

import contextlib
import mmap
import os
from collections import defaultdict
from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from migrated.core.dormant_memory import DormantMapping, DormantMemory, placeholder_number
from migrated.core.name_services import as_if_collecting
from migrated.core.page_runs import union
from migrated.core.x86 import PAGE_BYTES, Call
from migrated.probe.same_files import without_mappings
from migrated.ptrace.tracee import raw_syscall
from migrated.resources.dormant_memory.images import with_memory_placeholders
from migrated.resources.dormant_memory.messages import DormantRanges
from migrated.resources.interface.home import Home
from migrated.resources.interface.home_side import HomeSide, Move
from migrated.resources.interface.return_side import ProcessReturn, Return, ReturnSide
from migrated.wire.messages import Prepare


class HomeDormantMemory(HomeSide):
    def __init__(self, home: Home) -> None:
        super().__init__(home)
        self._mappings: Sequence[DormantMapping] = ()
        self._fds: dict[DormantMemory, int] = {}
        """The shim's descriptors, in the order of the placeholders' numbers."""
        self._pages: dict[int, bytes] = {}
        self._held = contextlib.ExitStack()

    @contextlib.contextmanager
    def holding(self) -> Iterator[None]:
        self._mappings = self.home.tree.dormant_memory
        with self._held:
            self._held.callback(self._fds.clear)
            self._held.callback(self._pages.clear)
            for one in self._mappings:
                if one.memory not in self._fds:
                    self._fds[one.memory] = self._hold(one)
            for number, (memory, fd) in enumerate(self._fds.items()):
                if memory.is_nscd_cache and (page := as_if_collecting(os.pread(fd, PAGE_BYTES, 0))):
                    self._pages[number] = page
            yield

    def _hold(self, mapping: DormantMapping) -> int:
        """The shim maps the memory too, so that no other tree seems to be its only user and takes it to a host."""
        access = os.O_RDWR if mapping.memory.is_writable else os.O_RDONLY
        fd = os.open(f"/proc/{mapping.pid}/map_files/{mapping.start:x}-{mapping.end:x}", access)
        self._held.callback(os.close, fd)
        address = raw_syscall(Call.MMAP, 0, PAGE_BYTES, 0, mmap.MAP_SHARED, fd, 0)
        self._held.callback(raw_syscall, Call.MUNMAP, address, PAGE_BYTES)
        raw_syscall(Call.MADVISE, address, PAGE_BYTES, mmap.MADV_DONTFORK)
        return fd

    def describe(self, prepare: Prepare, move: Move) -> None:
        if self._mappings:
            ranges = union((one.start, one.end - one.start) for one in self._mappings)
            prepare.add(DormantRanges(ranges, [memory.label for memory in self._fds], dict(self._pages)))
            if move.dump is not None:
                move.dump.request.hidden_mappings = self._starts()

    def _starts(self) -> dict[int, list[int]]:
        starts = defaultdict(list)
        for one in self._mappings:
            starts[one.pid].append(one.start)
        return starts

    @contextlib.contextmanager
    def restoring(self, prepare: Prepare, move: Move) -> Iterator[None]:
        if self._mappings and move.dump is not None:
            images = without_mappings(move.images, self._starts())
            move.images = with_memory_placeholders(images, self._mappings, list(self._fds), self._pages, self.home.user)
        yield

    @contextlib.contextmanager
    def returning(self, back: Return) -> Iterator[ReturnSide]:
        yield _Returning(self.home, back, list(self._fds.values()))
        if back.is_home:
            self._held.close()


class _Returning(ReturnSide):
    def __init__(self, home: Home, back: Return, fds: Sequence[int]) -> None:
        super().__init__(home, back)
        self._fds = fds

    def match(self, tree: Sequence[ProcessReturn]) -> None:
        for process in tree if self._fds else ():
            for at, one in enumerate(process.state.mappings):
                if (number := placeholder_number(one.name)) is not None and number < len(self._fds):
                    process.state.mappings[at] = replace(one, name=(name := f"dormant memory {number}"))
                    process.mapped[name] = self._fds[number]
