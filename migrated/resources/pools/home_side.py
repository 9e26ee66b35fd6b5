"""Semaphores in the home shim: hooks the processes, carries out their calls, and maps the real ones back on return."""

import asyncio
import contextlib
import errno
import os
from collections.abc import Collection, Coroutine, Iterator
from functools import partial
from typing import Any, ClassVar, Final

from migrated.core.errors import InPlaceRestoreFailed
from migrated.core.lock_use import LockMeter
from migrated.core.reasons.staying import Why
from migrated.core.x86 import Call
from migrated.deputy.inject_fd import inject_descriptor
from migrated.inplace.restore_tree import TreeRestore
from migrated.linux.clock import now
from migrated.probe.same_files import without_mappings
from migrated.probe.thread_activity import until_asleep
from migrated.probe.tree import PIPES
from migrated.ptrace.freezer import Freezer
from migrated.ptrace.seize import release_all, seize_tree
from migrated.relay.home_end import HomeRelay
from migrated.relay.messages import Data
from migrated.relay.reopen import reopen_nonblocking
from migrated.resources.interface.errors import CannotMove
from migrated.resources.interface.home import Home, Session
from migrated.resources.interface.home_side import HomeSide, Move
from migrated.resources.interface.return_side import Return, ReturnSide
from migrated.resources.pools.messages import (
    RELAY_KIND,
    Operation,
    PipeData,
    PipeWanted,
    QueueCall,
    QueueOperation,
    QueueOutcome,
    QueueResult,
    SemaphoreCall,
    SemaphoreReady,
    SemaphoreResult,
    SemaphoresAtHome,
)
from migrated.resources.pools.queues.guarded_pipes import GuardedSource
from migrated.resources.pools.queues.home_end import announce_message, perform
from migrated.resources.pools.semaphores.hooks import hook_process
from migrated.resources.pools.semaphores.mappings import FileId, file_id, mapped_elsewhere, semaphores_of
from migrated.resources.pools.semaphores.placeholders import with_placeholders
from migrated.resources.pools.semaphores.semaphore import Semaphore
from migrated.resources.pools.semaphores.substitutes import map_at, substitutes_of
from migrated.wire.messages import BodyEnded, Message, Prepare
from migrated.wire.relay_spec import LAST_NEW, RelaySpec
from omprotocol.reason import Reason
from omprotocol.timeouts import scaled

UNGUARDABLE: Final = Why.SEMAPHORE_PIPE()
_FREEZE_TIMEOUT_S: Final = scaled(5.0)
_STALLED_S: Final = scaled(2.0)
"""How long a post waits for the readers of earlier output before the process is brought home."""
_CALLS_MAX: Final = 16
"""Further threads use their queues step by step.  Each call in progress may hold a whole message."""


class HomeSemaphores(HomeSide):
    handles: ClassVar[tuple[type[Message], ...]] = (SemaphoreCall, QueueCall, PipeWanted, Data)

    def __init__(self, home: Home) -> None:
        super().__init__(home)
        self.semaphores: dict[int, Semaphore] = {}
        self._addresses: dict[int, dict[int, int]] = {}
        self._session: Session | None = None
        self._stalled_since: dict[int, float] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._announcing: set[GuardedSource] = set()
        self._is_idle = False
        self._meter = LockMeter()

    @property
    def _is_used(self) -> bool:
        return bool(self.semaphores)

    async def before_freeze(self, source: Session | None, *, is_dumped: bool) -> None:
        if source is not None:
            self._pause()

    @contextlib.contextmanager
    def holding(self) -> Iterator[None]:
        with contextlib.closing(self):
            yield

    def inject(self, freezer: Freezer) -> None:
        home = self.home
        mapped = {one.facts.pid: semaphores_of(one.facts.pid) for one in home.tree.all_processes}
        files = {file_id(line) for lines in mapped.values() for line in lines}
        if not files or not (shared := mapped_elsewhere(mapped, files, home.tree.facts.ppid)):
            return
        if any(map(self._is_read_ahead, home.relays.of(*PIPES))):
            raise CannotMove(home.pid, [UNGUARDABLE])
        numbers: dict[FileId, int] = {}
        for pid, line in ((pid, line) for pid, lines in mapped.items() for line in lines if file_id(line) in shared):
            number = numbers.setdefault(file_id(line), len(numbers))
            self._addresses.setdefault(pid, {})[line.bounds[0]] = number
            if number not in self.semaphores:
                self._open(number, f"/proc/{pid}/map_files/{line.map_file}")
        self._hook(freezer, list(mapped))

    def describe(self, prepare: Prepare, move: Move) -> None:
        if self._is_used:
            guarded = [relay.number for relay in self._guarded()]
            prepare.add(SemaphoresAtHome(self._addresses if move.source is None else {}, guarded, serves_queues=True))
            prepare.relays.append(RelaySpec(LAST_NEW, "", RELAY_KIND, inward=False, outward=False))

    @contextlib.contextmanager
    def restoring(self, prepare: Prepare, move: Move) -> Iterator[None]:
        if move.source is None and self.semaphores:
            inodes = [os.fstat(one.fd).st_ino for one in self.semaphores.values()]
            move.images = without_mappings(with_placeholders(move.images, self._addresses, inodes), self._addresses)
        yield

    @contextlib.contextmanager
    def switching(self, session: Session, move: Move | None) -> Iterator[None]:
        self._session = session
        self._stalled_since.clear()
        self._meter = LockMeter()
        self.home.worker.lock_use = self._meter.use if self._is_used else None
        for relay in self._guarded():
            if relay.source is not None:
                relay.source.close()
            relay.source = GuardedSource(
                relay.number, reopen_nonblocking(relay.fd, os.O_RDONLY), session.link.post, paused=True
            )
        yield

    def handle(self, message: Message, session: Session) -> None:
        is_current = session is self._session
        self._meter.note_message(now())
        match message:
            case SemaphoreCall(thread=thread) if is_current:
                result = self._call(message)
                self._measure(message, result)
                if result >= 0 and message.operation is not Operation.POST:
                    self.home.relays.send_announced()
                session.link.post(SemaphoreResult(thread, result))
            case SemaphoreCall(thread=thread):  # the thread asks again, if that copy ever runs again
                session.link.post(SemaphoreResult(thread, -errno.ESRCH))
            case QueueCall() if is_current and len(self._tasks) < _CALLS_MAX:
                self._meter.note_declared()
                if message.operation is QueueOperation.PUT:
                    self.home.worker.before_result()
                self._spawn(self._serve_queue(message, session), "queue")
            case QueueCall(thread=thread):
                session.link.post(QueueResult(thread, QueueOutcome.UNSERVED))
            case PipeWanted(relay=number):
                self._meter.note_read()
                session.link.post(self._fetch(message) if is_current else PipeData(number, b""))

    def _fetch(self, wanted: PipeWanted) -> PipeData:
        relay = self.home.relays.find(wanted.relay)
        if relay is None or not isinstance(source := relay.source, GuardedSource):
            return PipeData(wanted.relay, b"")
        if wanted.may_be_left and relay.must_not_read_ahead and self.home.relays.request_recall():
            source.put_off()
            return PipeData(wanted.relay, b"")
        return PipeData(wanted.relay, source.fetch(wanted))

    def _spawn(self, work: Coroutine[Any, Any, None], name: str) -> None:
        self._tasks.add(task := asyncio.create_task(work, name=name))
        task.add_done_callback(self._tasks.discard)

    async def _serve_queue(self, call: QueueCall, session: Session) -> None:
        result = await perform(call, self.home, session, self.semaphores, is_idle=self._is_idle)
        self._is_idle = result.outcome is QueueOutcome.EMPTY
        if result.count:
            self.home.relays.send_announced()
        session.link.post(result)
        self._meter.use.cpu_s = call.cpu_s
        if result.count:
            self._meter.note_taken(call.lock)
        if result.outcome is QueueOutcome.DONE:
            self._meter.note_released(call.lock)
        elif result.outcome is QueueOutcome.EMPTY:
            await self._announce_message(call)

    async def _announce_message(self, call: QueueCall) -> None:
        source = relay.source if (relay := self.home.relays.find(call.relay)) else None
        if isinstance(source, GuardedSource) and source not in self._announcing:
            self._announcing.add(source)
            try:
                await announce_message(source, self.semaphores[call.lock])
            finally:
                self._announcing.discard(source)

    def _pause(self) -> None:
        for semaphore in self.semaphores.values():
            semaphore.pause()

    def resume(self) -> None:
        for semaphore in self.semaphores.values():
            semaphore.resume()

    @contextlib.contextmanager
    def returning(self, back: Return) -> Iterator[ReturnSide]:
        yield _Returning(self, back)
        if back.is_home:
            self.close()

    @contextlib.contextmanager
    def ending(self, ended: BodyEnded | None) -> Iterator[None]:
        if ended is None:
            self._pause()
        if ended is None or not ended.orphans:
            self._cancel_calls()  # a process that is known to have ended must take no more messages
        yield

    def _cancel_calls(self) -> None:
        for task in self._tasks:
            task.cancel()

    def close(self) -> None:
        self._cancel_calls()
        while self.semaphores:
            self.semaphores.popitem()[1].close()
        self._addresses = {}

    def _open(self, number: int, path: str) -> None:
        try:
            self.semaphores[number] = Semaphore(path, partial(self._ready, number))
        except ValueError:
            raise CannotMove(self.home.pid, [Why.SHARED_MEMORY()]) from None

    def _hook(self, freezer: Freezer, pids: list[int]) -> None:
        tree = seize_tree(pids, freezer)
        threads = [tracee for tracees in tree.values() for tracee in tracees]
        try:
            for tracee in threads:
                tracee.prepare()
            for pid in self._addresses.keys() & tree.keys():
                hook_process(tree[pid], self._addresses[pid])
        except ValueError as error:
            reason = error.args[0] if isinstance(error.args[0], Reason) else Why.SEMAPHORE_REDIRECTION(error=str(error))
            raise CannotMove(self.home.pid, [reason]) from error
        finally:
            try:
                for tracee in threads:
                    tracee.put_back()
            finally:
                freezer.refreeze()
                release_all(threads)
                freezer.freeze(_FREEZE_TIMEOUT_S)
        until_asleep(freezer.tree)

    def _guarded(self) -> list[HomeRelay]:
        lent = [relay for relay in self.home.relays.of("pipe") if relay.inward and relay.is_lent]
        return [relay for relay in lent if not relay.descriptor.has_tokens] if self._is_used else []

    def _is_read_ahead(self, relay: HomeRelay) -> bool:
        others = self.home.relays.other_ends.get(relay.descriptor.key, [])
        return relay.inward and not relay.is_shared and any(flags & os.O_ACCMODE != os.O_WRONLY for _, flags in others)

    def _call(self, call: SemaphoreCall) -> int:
        if (semaphore := self.semaphores.get(call.semaphore)) is None:
            return -errno.EINVAL
        if call.operation is Operation.GETVALUE:
            return semaphore.value
        if call.operation is Operation.TRYWAIT:
            return semaphore.try_wait()
        if call.operation is not Operation.POST:
            return semaphore.wait(call.thread, is_last_try=call.operation is Operation.LAST_TRY)
        if self.home.relays.is_written:
            self._stalled_since.pop(call.thread, None)
            return semaphore.post()
        self._spawn(self._when_written(call), "post")
        return -errno.EAGAIN

    def _measure(self, call: SemaphoreCall, result: int) -> None:
        self._meter.use.cpu_s = call.cpu_s
        if result or call.operation is Operation.GETVALUE:
            return
        if call.operation is Operation.POST:
            self._meter.note_released(call.semaphore)
        elif not self.semaphores[call.semaphore].value:
            self._meter.note_taken(call.semaphore)

    async def _when_written(self, call: SemaphoreCall) -> None:
        """Have a post repeated once the output before it is written, since the semaphore may guard that pipe.

        The output may be another thread's, and its reader may be waiting for this very post.  Only at home can the two
        be told apart.  A process that cannot come any nearer gets larger pipes instead.
        """
        relays = self.home.relays
        left_s = self._stalled_since.setdefault(call.thread, now()) + _STALLED_S - now()
        if left_s <= 0 or not await relays.written(left_s):
            self._stalled_since.pop(call.thread, None)
            relays.widen_or_recall()
        self._ready(call.semaphore)

    def _ready(self, number: int) -> None:
        if self._session is not None:
            self._session.link.post(SemaphoreReady(number))


class _Returning(ReturnSide):
    def __init__(self, side: HomeSemaphores, back: Return) -> None:
        super().__init__(side.home, back)
        self._side = side

    def fill(self, restore: TreeRestore, groups: Collection[int]) -> None:
        """The substitutes have been restored like any other memory: replace them."""
        for pid, main in restore.held.items() if self._side.semaphores else ():
            for address, number in substitutes_of(pid).items():
                if (semaphore := self._side.semaphores.get(number)) is None:
                    raise InPlaceRestoreFailed(pid, "it has overwritten a semaphore of home")
                fd = inject_descriptor(main, pid, restore.deputies[pid], semaphore.fd)
                try:
                    map_at(main, address, 0, fd)
                finally:
                    main.call(Call.CLOSE, fd)
