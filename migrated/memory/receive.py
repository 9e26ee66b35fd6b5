"""The two ways in which a host receives a guest's memory: by the page stream, or as CRIU images.

Images are used for a tree with much shared or locked memory, which a dump cannot leave in the process.  Runs in the
guest shim's event loop; blocking work is done in a separate process or in threads.
"""

import asyncio
import contextlib
import math
import os
import socket
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import CancelledError, Future
from functools import partial
from pathlib import Path

import msgspec

from migrated.core.page_runs import Extent, Run, union
from migrated.images.pagemap import ParentSnapshot
from migrated.images.rseq import rseq_fields
from migrated.linux.fork_child import Child
from migrated.memory.deferred_writes import DeferredWrites
from migrated.memory.last_pass import LAST_PASS, PLAN_IMAGE, SNAPSHOT, MemoryPlan
from migrated.memory.process_vm import ProcessMemory
from migrated.memory.rounds import ROUNDS
from migrated.memory.staging import Staging, contents, release
from migrated.memory.stream import PageStream, ReadSibling, StreamBroken
from migrated.ptrace.protected_pages import WriteMemory
from omprotocol.errors import MosixError

_POLL_S = 0.002
_STEP_BYTES = 4 << 20
_WRITERS = 8
"""The most threads that write staged pages into a copy."""


class Memory:
    """The receiving side of a guest's memory transfer.  The methods are called in this order."""

    @property
    def streamed_bytes(self) -> int:
        """What the last pass has carried so far."""
        return 0

    def defer_to(self, deferred: DeferredWrites) -> None:
        """Leave to `deferred` the writes that only a tracer may make.  CRIU traces the copy until it is released."""

    def begin(self) -> None:
        """Start to receive.

        This may start threads, so the caller must have done all its forks.
        """

    async def before_restore(self, images: Path) -> None:
        """Wait for the pages that the restore needs.  Raises MosixError, OSError, ValueError."""

    async def received(self, pids: Mapping[int, int]) -> None:
        """Write the last pass into the copy.  `pids`: PID at home -> PID here.  Raises OSError."""

    async def at_barrier(self, pids: Mapping[int, int]) -> None:
        """Give the copy the pages from the rounds.  Raises OSError."""

    def end(self) -> None:
        """Stop, and free everything.  The copy must have all its pages, or be dead.  Idempotent."""


class MemoryFromImages(Memory):
    """Receives the memory as images, which CRIU's page server writes in a separate process."""

    def __init__(self, receiver: Child) -> None:
        self._receiver = receiver

    @property
    def has_ended(self) -> bool:
        """Whether the process that receives the pages has ended."""
        return self._receiver.ended()

    async def before_restore(self, images: Path) -> None:
        """Wait until the page server has written all images."""
        if await self._receiver.wait(math.inf) != 0:
            raise MosixError("pages-lost", "its memory did not arrive")

    def end(self) -> None:
        """Kill the page server."""
        self._receiver.kill()


class StreamedMemory(Memory):
    """Receives the memory by the page stream: the rounds into the staging area, and the last pass into the copy."""

    def __init__(self, listener: socket.socket, secret: str) -> None:
        self._listener = listener
        self._secret = secret
        self._staging = Staging()
        self._stream = PageStream(secret, LAST_PASS, None)
        self._plan = MemoryPlan()
        self._sink = _LastPassSink()
        self._receiving: Future[None] = Future()
        self._users: list[threading.Thread] = []
        """The threads that use the staging area."""

    @property
    def streamed_bytes(self) -> int:
        return self._stream.carried_bytes

    def receive_rounds(self, read_sibling: ReadSibling = lambda *_: False) -> None:
        """Before `begin`, and before any fork: receive the rounds.  Blocks, and leaves no thread.  Raises OSError."""
        with PageStream(self._secret, ROUNDS) as stream:
            stream.accept(self._listener)
            stream.receive(self._staging, read_sibling)

    def defer_to(self, deferred: DeferredWrites) -> None:
        """This holds for the last pass and for the pages from the rounds."""
        self._sink.defer = deferred.add

    def begin(self) -> None:
        """Start the receiving threads."""

        def receive() -> None:
            with self._stream, contextlib.closing(self._sink):
                self._stream.accept(self._listener, math.inf)
                self._stream.receive(self._sink)

        self._receiving = _in_thread(receive)[1]

    async def before_restore(self, images: Path) -> None:
        """Read the plan, free the stale pages, and complete the parent snapshot."""
        plan = self._plan = msgspec.msgpack.decode((images / PLAN_IMAGE).read_bytes(), type=MemoryPlan)
        snapshot = ParentSnapshot(images, plan.snapshot) if plan.snapshot else None
        self._sink.spared = rseq_fields(images)
        self._sink.snapshot.set_result(snapshot)

        def sort_staged() -> None:
            pids = plan.kept.keys() | plan.kept_for_snapshot.keys()
            self._staging.keep_only(
                {pid: union(plan.kept.get(pid, ()), plan.kept_for_snapshot.get(pid, ())) for pid in pids}
            )
            for pid, runs in plan.kept_for_snapshot.items():
                _move(self._steps(pid, runs), partial(self._sink.write, SNAPSHOT))

        sorted_out = self._use_staging(sort_staged)
        if snapshot is not None:
            await asyncio.wrap_future(sorted_out)
            while not snapshot.is_complete:
                if self._receiving.done() and not snapshot.is_complete:
                    raise self._receiving.exception() or StreamBroken("its shared pages did not arrive")
                await asyncio.sleep(_POLL_S)

    async def received(self, pids: Mapping[int, int]) -> None:
        """Have the threads write into the copy, and wait until they are done."""
        self._sink.targets.set_result(pids)
        await asyncio.wrap_future(self._receiving)

    async def at_barrier(self, pids: Mapping[int, int]) -> None:
        """Write the staged pages into the copy.  The tree is frozen meanwhile, so several processors share the work."""
        steps = {name: list(self._steps(name, runs)) for name, runs in self._plan.kept.items() if runs}
        writers = min(_WRITERS, len(os.sched_getaffinity(0)), sum(map(len, steps.values())))

        def write(number: int) -> None:
            for name, all_steps in steps.items():
                with self._sink.open(name, pids[name]) as memory:
                    _move(all_steps[number::writers], memory.write)

        writing = [self._use_staging(partial(write, number)) for number in range(writers)]
        await asyncio.gather(*map(asyncio.wrap_future, writing))

    def end(self) -> None:
        """Stop the threads, and free the staging area."""
        self._stream.end()
        self._sink.cancel()
        for thread in self._users:
            thread.join()
        self._staging.close()

    def _steps(self, name: int, runs: list[Run]) -> Iterator[Extent]:
        for extent in self._staging.extents(name, runs):
            for start in range(extent.start & -_STEP_BYTES, extent.end, _STEP_BYTES):
                yield extent.part(start, start + _STEP_BYTES)

    def _use_staging(self, work: Callable[[], None]) -> Future[None]:
        thread, done = _in_thread(work)
        self._users.append(thread)
        return done


class _LastPassSink:
    """Writes the last pass into the parent snapshot and the copy, each as soon as it exists."""

    def __init__(self) -> None:
        self.targets: Future[Mapping[int, int]] = Future()
        self.snapshot: Future[ParentSnapshot | None] = Future()
        self.defer: WriteMemory | None = None
        self.spared: Mapping[int, Sequence[Run]] = {}
        """By PID at home, what the kernel has written into the copy, and must find there again."""
        self._opened: dict[int, ProcessMemory] = {}
        self._lock = threading.Lock()

    def is_ready(self, pid: int) -> bool:
        return pid == SNAPSHOT or self.targets.done()

    def write(self, pid: int, runs: Sequence[Run], data: memoryview) -> None:
        try:
            target = self.snapshot.result() if pid == SNAPSHOT else self._memory_of(pid)
        except CancelledError:
            raise StreamBroken("the move was called off") from None
        if target is None:
            raise StreamBroken(f"memory arrived for process {pid}, which is not in the tree")
        target.write(runs, data)

    def open(self, name: int, pid: int) -> ProcessMemory:
        return ProcessMemory(pid, defer=self.defer, spared=self.spared.get(name, ()))

    def cancel(self) -> None:
        self.targets.cancel()
        self.snapshot.cancel()

    def close(self) -> None:
        for memory in self._opened.values():
            memory.close()

    def _memory_of(self, name: int) -> ProcessMemory | None:
        pids = self.targets.result()
        with self._lock:
            if name in pids and name not in self._opened:
                self._opened[name] = self.open(name, pids[name])
            return self._opened.get(name)


def _move(steps: Iterable[Extent], write: Callable[[Sequence[Run], memoryview], None]) -> None:
    """Write staged pages, and free them step by step, so that the host never holds the memory twice."""
    for step in steps:
        write([(step.start, step.length)], contents(step))
        release(step)


def _in_thread(work: Callable[[], None]) -> tuple[threading.Thread, Future[None]]:
    done: Future[None] = Future()
    done.set_running_or_notify_cancel()

    def run() -> None:
        try:
            work()
            done.set_result(None)
        except BaseException as error:
            done.set_exception(error)

    thread = threading.Thread(target=run, name="memory", daemon=True)
    thread.start()
    return thread, done
