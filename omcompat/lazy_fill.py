"""Deprecated: moves staged pages into a copy that already runs, by userfaultfd.  Kept because its names were released.

No move uses it.  The kernel does not wait for a userfaultfd in every access, so a process could see the missing pages.

The pages come from this node's own memory, never over the network.  One thread does all of it, so that it sees faults
and changes to the mappings in order.  The kernel refuses to fill pages while such a change is in progress.

munmap(2) and madvise(2) only cancel pages.  At the first fork(2) or mremap(2) the tree is frozen until the fill is
complete, for two reasons.  A child cannot share the pages that its parent gets after the fork, so more forks would
multiply the memory.  And the events of several threads arrive in any order: with the tree frozen none of them can
depend on the result of an mremap, so the moved pages can be placed after all other events.
"""

from __future__ import annotations

import contextlib
import os
import socket
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from migrated.core.errors import ProcessGone
from migrated.core.page_runs import Extent, Run, within, without
from migrated.core.x86 import PAGE_BYTES
from migrated.linux import userfaultfd
from migrated.linux.poll import readable
from migrated.linux.userfaultfd import Event, Kind, Userfaultfd
from migrated.memory.pages import extents, own_runs
from migrated.memory.staging import Staging, release
from migrated.probe.maps import read_flagged, read_layout
from omcompat.lazy_pages import LazyPagesSocket
from omcompat.missing_pages import MissingPages
from omprotocol.timeouts import scaled

_STEP_BYTES: Final = 512 << 10
"""The most that is filled at once, and so the longest that a fault waits for the background."""
_AROUND_BYTES: Final = 128 << 10
_NOT_INHERITED: Final = ("dc", "wf")
"""The VmFlags of MADV_DONTFORK and MADV_WIPEONFORK."""
_STARVED_S: Final = 0.1
"""If the tree's changes to its mappings leave no gap for this long, it is frozen too."""
_PAUSE_S, _IDLE_S = 0.0005, 0.01
_HANDOVER_S: Final = scaled(10.0)


@dataclass(eq=False)
class _AddressSpace:
    """`pid`: the process that arrived with it, or from which it was forked."""

    pid: int
    faults: Userfaultfd
    missing: MissingPages
    waiting: set[int] = field(default_factory=set)
    """The pages for which a thread waits."""
    moved: list[tuple[int, int, list[Extent]]] = field(default_factory=list)
    """For each mremap whose pages are yet to be placed: the new start and end, and the pages."""

    @property
    def is_busy(self) -> bool:
        return bool(self.missing or self.moved or self.waiting)


class Keeper:
    """Keeps userfaultfds open in the FUSE proxy as well, which must inherit `fd`.

    Once its userfaultfd is closed, a copy reads missing pages as zeros.  If the shim is killed, the copy outlives it by
    a moment, and must not write such zeros into files at home.
    """

    def __init__(self) -> None:
        self._sender, self._queue = socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        self.fd = self._queue.fileno()

    def keep(self, faults: Userfaultfd) -> bool:
        """Put a reference into the queue, which the proxy never reads.  Returns False if that is full."""
        try:
            socket.send_fds(self._sender, [b"k"], [faults.fileno()])
        except BlockingIOError:
            return False
        return True

    def close(self) -> None:
        """Drop the references."""
        with self._sender, self._queue, contextlib.suppress(BlockingIOError):
            while self._queue.recv(1):
                pass


class LazyFill:
    """The fill of one tree, created before its restore from `images`.  `hold` starts to freeze the tree.

    Until it is given the staged pages, it answers the faults of the restore with zeros.  Its thread calls `hold`.
    """

    def __init__(self, images: Path, keeper: Keeper, hold: Callable[[], None]) -> None:
        self.done: Future[None] = Future()
        """An error here means that the tree lacks pages, and must be killed before `close`."""
        self.is_holding = False
        self._keeper = keeper
        self._hold = hold
        self._criu = LazyPagesSocket(images)
        self._restored: dict[int, Future[_AddressSpace]] = {}
        """By PID at home."""
        self._spaces: list[_AddressSpace] = []
        self._opened: list[Userfaultfd] = []
        self._has_forked = self._is_in_background = self._is_ended = False
        self._thread = threading.Thread(target=self._run, name="lazy fill", daemon=True)
        self._thread.start()

    def unregister(self, name: int, pid: int) -> None:
        """At the barrier: undo CRIU's registrations in a process, so that pages can be written into it at full speed.

        `name`, `pid`: its PID at home and here.  Raises OSError, ProcessGone, TimeoutError.
        """
        space = self._restored.setdefault(name, Future()).result(_HANDOVER_S)
        space.pid = pid
        for mapping in read_layout(pid):
            if not (mapping.is_file or mapping.is_shared or mapping.is_special):
                with contextlib.suppress(OSError):  # it is of a kind that cannot be registered
                    space.faults.unregister(mapping.start, mapping.end - mapping.start)

    def register(self, name: int, runs: list[Run], staging: Staging) -> list[Run]:
        """After `unregister`: take over the staged pages `runs`.  Returns those that the caller must write now.

        Raises OSError, ProcessGone.
        """
        space = self._restored[name].result()
        if not (space.faults.has(userfaultfd.EVENTS) and self._keeper.keep(space.faults)):
            return runs
        mappings = [one for one in extents(read_layout(space.pid)) if within([one], runs)]
        for mapping in mappings:  # whole, since the parts of a split mapping may not join again
            space.faults.register(*mapping, userfaultfd.MISSING)
        present = own_runs(space.pid, mappings)  # locked, or part of a huge page that the last pass has touched
        space.missing = MissingPages(staging.extents(name, without(runs, present)))
        return within(runs, present)

    def start_background(self) -> None:
        """Start to fill the other pages as well.  Until the copy runs, that would only delay it."""
        self._is_in_background = True

    def close(self) -> None:
        """Stop, and end all registrations.  Idempotent."""
        self._is_ended = True
        self._thread.join()
        self._criu.close()
        opened, self._opened = self._opened, []
        for faults in opened:
            faults.close()

    def _run(self) -> None:
        try:
            self._fill()
        except BaseException as error:
            self.done.set_exception(error)
        else:
            self.done.set_result(None)

    def _fill(self) -> None:
        while not (self._is_in_background or self._is_ended):
            if not self._step():
                self._wait(_IDLE_S)
        os.setpriority(os.PRIO_PROCESS, 0, 0)  # this thread only: it must leave the copy its share of a processor
        progress_s = time.monotonic()
        while not self._is_ended and any(space.is_busy for space in self._spaces):
            if self._step():
                progress_s = time.monotonic()
                continue
            if time.monotonic() - progress_s > _STARVED_S:
                self._freeze()
            self._wait(_PAUSE_S)

    def _step(self) -> bool:
        """Read all events, and do one thing for each address space.  Returns whether anything was possible."""
        for space in list(self._spaces):
            while (event := space.faults.next_event()) is not None:
                self._handle(space, event)
        return bool([space for space in list(self._spaces) if space.is_busy and self._advance(space)])

    def _wait(self, timeout_s: float) -> None:
        criu = [] if self._criu.is_finished else [self._criu.fileno()]
        ready = readable([*criu, *(space.faults.fileno() for space in self._spaces)], timeout_s)
        if criu and criu[0] in ready and (arrived := self._criu.receive()):
            name, faults = arrived
            self._opened.append(faults)
            self._spaces.append(space := _AddressSpace(0, faults, MissingPages()))
            self._restored.setdefault(name, Future()).set_result(space)

    def _handle(self, space: _AddressSpace, event: Event) -> None:
        first, second, third = event.words
        match event.kind:
            case Kind.FAULT:
                space.waiting.add(second & -PAGE_BYTES)
            case Kind.REMOVE | Kind.UNMAP:
                self._discard(space, first, second)
            case Kind.REMAP if space.pid:  # before that, the restore is still arranging the mappings
                self._freeze()
                pages = space.missing.remove(first, first + third)
                moved = [one._replace(start=one.start + second - first) for one in pages]
                space.moved.append((second, second + third, moved))
            case Kind.FORK:
                self._opened.append(faults := Userfaultfd(first & 0xFFFF_FFFF))
                self._freeze()
                self._keeper.keep(faults)
                self._has_forked = True
                self._spaces.append(child := _AddressSpace(space.pid, faults, space.missing.copy()))
                with contextlib.suppress(ProcessGone):
                    for _, start, end in read_flagged(space.pid, _NOT_INHERITED):
                        child.missing.remove(start, end)

    def _freeze(self) -> None:
        if not self.is_holding:
            self.is_holding = True
            self._hold()

    def _advance(self, space: _AddressSpace) -> bool:
        """Serve one fault, or else fill one step in the background.  Returns False if neither was possible."""
        try:
            if space.faults.is_changing():
                return False
            while space.moved:
                space.missing.replace(*space.moved.pop())
            if space.waiting:
                self._serve(space, next(iter(space.waiting)))
            elif space.missing and self._is_in_background:
                last = space.missing.last()
                self._copy(space, last.part(last.end - 1 & -_STEP_BYTES, last.end))
            else:
                return False
        except BlockingIOError:
            return False
        except ProcessLookupError:  # it has exited, or called execve
            self._spaces.remove(space)
        return True

    def _serve(self, space: _AddressSpace, page: int) -> None:
        if (extent := space.missing.at(page)) is not None:
            window = page & -_AROUND_BYTES
            self._copy(space, extent.part(window, window + _AROUND_BYTES))
        else:
            with contextlib.suppress(FileExistsError, FileNotFoundError):  # it has been filled or unmapped since
                space.faults.zero(page, PAGE_BYTES)
        space.faults.wake(page, PAGE_BYTES)
        space.waiting.remove(page)

    def _copy(self, space: _AddressSpace, extent: Extent) -> None:
        """Fill at least the first page of `extent`, or find that it needs no contents."""
        length = extent.length
        while True:
            try:
                length = space.faults.copy(extent.start, length, extent.source)
            except FileExistsError:  # a guard region
                length = PAGE_BYTES
            except FileNotFoundError:  # the range spans several mappings, or none
                if space.faults.is_changing():
                    return None
                if length > PAGE_BYTES:
                    length = length // 2 & -PAGE_BYTES
                    continue
            return self._discard(space, extent.start, extent.start + length)

    def _discard(self, space: _AddressSpace, start: int, end: int) -> None:
        for extent in space.missing.remove(start, end):
            if not self._has_forked:
                release(extent)
