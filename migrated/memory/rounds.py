"""Pre-copy at the source: sends memory in rounds while the tree runs, and knows which of it is still current.

Nothing here changes what the tree computes, and `close` ends all of it.  See docs/dev/live-migration.md.

Pages of zeros are not sent.  A page that a child shares with its parent since a fork is sent for the parent only.
"""

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple, Protocol

from migrated.core import precopy_policy as policy
from migrated.core.errors import ProcessGone
from migrated.core.page_runs import Run, size_of, union, within, without
from migrated.memory.direct_reads import DirectReads
from migrated.memory.layout import ranges_of
from migrated.memory.pages import common_runs
from migrated.memory.process_vm import ProcessMemory
from migrated.memory.stream import Part, Sent
from migrated.memory.tracking import Tracker, start_tracking
from migrated.probe.forked_memory import shares_pages
from migrated.probe.relatives import waits_in_vfork
from migrated.probe.status import parent_of
from migrated.ptrace.seize import Freezable
from migrated.wire.memory_messages import Area, RoundsStatus
from omprotocol.timeouts import scaled

ROUNDS: Final = "rounds"
"""The purpose of the page stream that carries them."""
_REPORT_S, _POLL_S = 0.2, 0.004
_READS_TIMEOUT_S: Final = scaled(15.0)


class RoundsCarrier(Protocol):
    """What the rounds use of a `PageStream`."""

    @property
    def carried_bytes(self) -> int:
        """Sent so far."""

    @property
    def read_bytes(self) -> int:
        """Dealt with so far."""

    def send(self, parts: Iterable[Part], *, is_running: bool = False) -> Sent:
        """Send one round."""

    def finish(self) -> None:
        """After the last round."""

    async def in_thread[Result](self, work: Callable[[], Result]) -> Result:
        """Run `work`, which blocks."""


class Current(NamedTuple):
    """The pages of a frozen process that need not be sent again: the receiver has `held`, and `zeros` are zeros."""

    held: Sequence[Run] = ()
    zeros: Sequence[Run] = ()


@dataclass
class _Process:
    """`held` and `zeros` were current when the tracker was last asked."""

    pid: int
    areas: list[Run]
    tracker: Tracker
    held: list[Run] = field(default_factory=list)
    zeros: list[Run] = field(default_factory=list)


class Precopy:
    """The pre-copy of one move.  Without `track` it stands for a move that has none."""

    def __init__(self) -> None:
        self.status = RoundsStatus()
        self.inherited: dict[int, list[Run]] = {}
        """By PID, pages that a process shares with a parent that does not move."""
        self.sibling = 0
        """Another child of that parent, which runs on the receiving node."""
        self._processes: dict[int, _Process] = {}

    def track(self, areas: Mapping[int, Sequence[Area]], pids: Mapping[int, int], freezer: Freezable | None) -> None:
        """Begin to track `areas`.  `pids`: PID at home -> PID on this machine.  See `start_tracking` for the rest."""
        # A parent in vfork(2) cannot be stopped.
        pids = {name: pid for name, pid in pids.items() if name in areas and not waits_in_vfork(pid)}
        ranges = {pid: ranges_of(areas[name]) for name, pid in pids.items()}
        trackers = start_tracking(ranges, freezer) if ranges else {}
        self._processes = {
            name: _Process(pid, ranges[pid], trackers[pid]) for name, pid in pids.items() if pid in trackers
        }

    async def run(self, stream: RoundsCarrier, report: Callable[[RoundsStatus], Awaitable[None]]) -> None:
        """Send the rounds on a connected stream, and finish it.  Raises OSError."""
        began, sizes, rate = time.monotonic(), list[int](), 0.0
        repeats = all(one.tracker.repeats for one in self._processes.values())
        left = await stream.in_thread(self._take)
        while (not sizes or (repeats and policy.is_another_round_useful(sizes, _size(left), rate))) and (
            await self._reads_are_over()
        ):
            sizes.append(_size(left))
            sending = asyncio.create_task(stream.in_thread(partial(self._send, stream, left)), name="round")
            try:
                while not sending.done():
                    rate = stream.carried_bytes / (time.monotonic() - began)
                    await report(RoundsStatus(len(sizes), sum(sizes) - stream.read_bytes, stream.carried_bytes, rate))
                    await asyncio.wait({sending}, timeout=_REPORT_S)
                await sending
            finally:
                sending.cancel()
                await asyncio.gather(sending, return_exceptions=True)
            rate = stream.carried_bytes / (time.monotonic() - began)
            left = await stream.in_thread(self._take)
        await stream.in_thread(stream.finish)
        why_not = policy.verdict(sizes, _size(left))
        self.status = RoundsStatus(len(sizes), _size(left), stream.carried_bytes, rate, True, why_not)

    def areas(self, name: int) -> list[Run]:
        """The tracked ranges of a process, by its PID at home."""
        return self._processes[name].areas if name in self._processes else []

    def current(self, name: int, pid: int) -> Current:
        """What is still current of the frozen process with PID `name` at home and `pid` here.  Raises OSError."""
        process = self._processes.get(name)
        if process is None or process.pid != pid:
            return Current()
        unchanged = process.tracker.unchanged()
        return Current(within(process.held, unchanged), within(process.zeros, unchanged))

    def begin_again(self) -> bool:
        """The receiver has all of the stopped tree: track the writes from here on.  False if that is not possible."""
        if not all(process.tracker.repeats for process in self._processes.values()):
            return False
        for process in self._processes.values():
            process.held, process.zeros = [], []
            with contextlib.suppress(OSError):  # it has ended
                process.tracker.take()
                process.held = process.areas
        return True

    def close(self) -> None:
        """Stop tracking.  That takes 16 ms per GiB, so do it outside the freeze.  Idempotent."""
        processes, self._processes = self._processes, {}
        for process in processes.values():
            process.tracker.close()

    def _take(self) -> dict[int, list[Run]]:
        """The pages for the next round.  Those that a child shares with its parent are sent for the parent only."""
        left = {}
        pids = {process.pid for process in self._processes.values()}
        for name, process in self._processes.items():
            held, zeros = process.held, process.zeros
            process.held, process.zeros = [], []  # after an error, it is unknown what the tracker has reset
            with contextlib.suppress(OSError, ProcessGone):  # it has ended, which the move finds out
                written = process.tracker.take()
                process.held, process.zeros = without(held, written), without(zeros, written)
                if (parent := parent_of(process.pid)) in pids:
                    written = without(written, common_runs(process.pid, parent, written))
                left[name] = written
        return left

    async def _reads_are_over(self) -> bool:
        reads = [DirectReads(process.pid) for process in self._processes.values()]
        end_s = time.monotonic() + _READS_TIMEOUT_S
        while (reads := [one for one in reads if not one.are_over()]) and time.monotonic() < end_s:
            await asyncio.sleep(_POLL_S)
        return not reads

    def _send(self, stream: RoundsCarrier, left: Mapping[int, list[Run]]) -> None:
        sibling, self.sibling = self.sibling, 0  # the pages of later rounds have been written
        with contextlib.ExitStack() as opened:
            parts = []
            for name, runs in left.items():
                with contextlib.suppress(OSError, ProcessGone):  # it has ended
                    pid = self._processes[name].pid
                    memory = opened.enter_context(ProcessMemory(pid, keeps_sharing=shares_pages(pid)))
                    offered = within(runs, self.inherited.get(name, [])) if sibling else []
                    parts.append(Part(name, memory, offered, skips_zeros=True, sibling=sibling))
                    parts.append(Part(name, memory, without(runs, offered), skips_zeros=True))
            sent = stream.send(parts, is_running=True)
        for name, process in self._processes.items():
            process.held, process.zeros = union(process.held, sent.data[name]), union(process.zeros, sent.zeros[name])


def _size(pages: Mapping[int, list[Run]]) -> int:
    return sum(map(size_of, pages.values()))
