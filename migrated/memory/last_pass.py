"""The last pass of a move out or onward: after the dump, sends the memory that the images leave out.

The dump leaves private memory in the frozen tree.  Of that, the receiver already has what the rounds sent and is still
current.  Pages that processes share since a fork are sent once, as a parent snapshot from which CRIU restores them
shared.  The rest is written directly into the copy.  A MemoryPlan among the images tells the receiver which is which.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Iterator, Mapping
from concurrent.futures import Future
from pathlib import Path
from typing import Final

import msgspec

from migrated.core.deleted_suffix import DELETED
from migrated.core.page_runs import Run, size_of, union, within, without
from migrated.images.pagemap import refer_to_parent, take_lazy_pages
from migrated.memory.layout import is_small
from migrated.memory.pages import extents, is_plain, used_runs
from migrated.memory.process_vm import ProcessMemory
from migrated.memory.rounds import Current, Precopy
from migrated.memory.sharing import find_sharing
from migrated.memory.stream import PageStream, Part, StreamBroken
from migrated.probe.maps import read_layout
from migrated.probe.status import read_facts
from migrated.ptrace.protected_pages import TracingThread
from omprotocol.timeouts import scaled

LAST_PASS: Final = "last pass"
"""The purpose of its page stream."""
RETURN_STALL_S: Final = scaled(10)
"""How long the stream may stall on the way home, where it never has to wait for a dump."""
PLAN_IMAGE: Final = "memory-plan.img"
SNAPSHOT: Final = 0
"""In the stream, the PID of the pages of the parent snapshot."""
_LARGE_BYTES: Final = 4 << 20


class MemoryPlan(msgspec.Struct):
    """What the receiver does with the pages from the rounds.  All others that it has are stale.

    `kept`: by PID, those that go into the copy.  `snapshot`: all pages of the parent snapshot.  `kept_for_snapshot`: by
    PID, those that go into the snapshot; the last pass sends the rest of it.
    """

    kept: dict[int, list[Run]] = {}
    snapshot: list[Run] = []
    kept_for_snapshot: dict[int, list[Run]] = {}


class LastPass:
    """The last pass for one frozen tree.  `pids`: PID at home -> PID on this machine, without zombies."""

    def __init__(self, pids: Mapping[int, int], precopy: Precopy) -> None:
        self.planned_bytes = 0
        """After `plan`: how much memory the pass has to read."""
        self._pids = pids
        self._precopy = precopy
        self._early: dict[int, list[Run]] = {}
        self._unscanned: dict[int, list[Run]] = {}
        self._connect_error: Future[OSError | None] = Future()
        self._rest: Future[list[tuple[int, int, list[Run], bool]]] = Future()
        """For each Part: its name in the stream, the PID to read, the runs, and whether zeros are skipped."""

    def unscanned(self) -> dict[int, list[Run]]:
        """By PID at home, the ranges that the dump need not look at, because `plan` does.

        Without pre-copy these are the large mappings.  If the stack pointer of a thread is at the start of a page, CRIU
        4.2 takes all pages that it finds for stack, and writes them into the images (`is_stack` in criu/mem.c).
        """
        for name, pid in self._pids.items():
            self._unscanned[name] = self._tracked(name, pid) or ([] if is_small([read_facts(pid)]) else _large(pid))
        return {name: areas for name, areas in self._unscanned.items() if areas}

    def start_early(self) -> None:
        """Have the large mappings of a single process without pre-copy sent during the dump.

        CRIU changes only executable memory, and only temporarily.
        """
        if len(self._pids) == 1:
            ((name, pid),) = self._pids.items()
            if not self._tracked(name, pid):
                self._early = {name: used_runs(pid, _large(pid))}

    @contextlib.asynccontextmanager
    async def sending(self, address: str, port: int, secret: str, *, may_compress: bool = False) -> AsyncIterator[None]:
        """Send in the background while the context is open.  The receiver reports any error after `connected`."""

        tracer = TracingThread()

        def send() -> None:
            if not any(self._early.values()):
                self._rest.result()  # do not connect before there is something to send
            try:
                stream.connect(address, port)
            except OSError as error:
                self._connect_error.set_result(error)
                return
            self._connect_error.set_result(None)
            with contextlib.ExitStack() as opened:
                stream.send(self._parts(opened, tracer))
            stream.finish()

        with PageStream(secret, LAST_PASS, None, may_compress=may_compress) as stream:
            task = asyncio.create_task(stream.in_thread(send), name="last pass")
            try:
                yield
            finally:
                if not self._rest.done():
                    self._rest.set_exception(StreamBroken("there is no dump"))
                task.cancel()
                await asyncio.gather(task, return_exceptions=True)

    async def connected(self) -> None:
        """After `plan`, during `sending`: wait for the connections.  Raises StreamBroken if they cannot be made.

        The receiver cannot tell such a failure from a slow dump, and would wait until its deadline.
        """
        if error := await asyncio.shield(asyncio.wrap_future(self._connect_error)):
            raise StreamBroken(f"the connection for its memory failed ({error.strerror or error})")

    def plan(self, images: Path) -> None:
        """After the dump: edit its images, add the plan to them, and let the sending go on.

        Raises OSError, ValueError, ProcessGone.
        """
        plain: dict[int, list[Run]] = {}
        pages: dict[int, list[Run]] = {}
        for name, pid in self._pids.items():
            plain[name], pages[name] = self._left_in_process(images, name, pid)
        shared, owned = self._share(images, pages)
        plan = MemoryPlan(snapshot=union(*owned.values()))
        for_snapshot, direct = [], []
        for name, pid in self._pids.items():
            current = self._precopy.current(name, pid) if pages[name] else Current()
            plan.kept[name] = without(current.held, shared[name])
            plan.kept_for_snapshot[name] = within(current.held, owned[name])
            for_snapshot.append((SNAPSHOT, pid, without(owned[name], current.held), False))
            rest = without(pages[name], union(*current, shared[name], self._early.get(name, ())))
            direct += [(name, pid, within(rest, plain[name]), True), (name, pid, without(rest, plain[name]), False)]
        (images / PLAN_IMAGE).write_bytes(msgspec.msgpack.encode(plan))
        parts = [part for part in (*for_snapshot, *direct) if part[2]]
        self.planned_bytes = sum(size_of(part[2]) for part in parts) + sum(map(size_of, self._early.values()))
        self._rest.set_result(parts)

    def _tracked(self, name: int, pid: int) -> list[Run]:
        """The areas of the rounds, as far as they are still plain mappings."""
        areas = self._precopy.areas(name)
        return within(areas, extents(filter(is_plain, read_layout(pid)))) if areas else []

    def _left_in_process(self, images: Path, name: int, pid: int) -> tuple[list[Run], list[Run]]:
        """A process's plain mappings, and its pages that are not in the images."""
        mappings = read_layout(pid)
        # Mappings that only look like files, such as huge pages, have a different kind of pages.
        files = [one for one in mappings if one.is_file and not one.is_shared and not one.name.endswith(DELETED)]
        lazy = take_lazy_pages(str(images), name, extents(one for one in files if one.flags[1] == "w"))
        return extents(filter(is_plain, mappings)), union(lazy, used_runs(pid, self._unscanned.get(name, [])))

    def _share(self, images: Path, pages: Mapping[int, list[Run]]) -> tuple[dict[int, list[Run]], dict[int, list[Run]]]:
        """Make the images refer to the snapshot for pages that a child shares with its parent.

        Returns, for each process, the pages that it gets from the snapshot, and those that it contributes.
        """
        found = find_sharing({pid: pages[name] for name, pid in self._pids.items()})
        owned = {name: found.owned[pid] for name, pid in self._pids.items()}
        shared = {name: union(found.inherited[pid], owned[name]) for name, pid in self._pids.items()}
        for name, runs in shared.items():
            if runs:
                refer_to_parent(images, name, runs)
        return shared, owned

    def _parts(self, opened: contextlib.ExitStack, tracer: TracingThread) -> Iterator[Part]:
        def memory(name: int, pid: int) -> ProcessMemory:
            keeps_sharing = name == SNAPSHOT or bool(self._precopy.inherited.get(name))
            return opened.enter_context(ProcessMemory(pid, keeps_sharing=keeps_sharing, tracer=tracer))

        for name, runs in self._early.items():
            yield Part(name, memory(name, self._pids[name]), runs, skips_zeros=True)
        for name, pid, runs, skips_zeros in self._rest.result():
            yield Part(name, memory(name, pid), runs, skips_zeros)


def _large(pid: int) -> list[Run]:
    """The large plain mappings, without those far larger than the memory in use: their walk would prolong a freeze."""
    areas, room = [], 2 * read_facts(pid).memory_bytes
    for start, length in extents(one for one in read_layout(pid) if is_plain(one) and one.flags == "rw-p"):
        if _LARGE_BYTES <= length <= room:
            areas.append((start, length))
            room -= length
    return areas
