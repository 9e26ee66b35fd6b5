"""Semaphores in the guest shim: forwards the requests of forward.c, behind the body's output and its reads."""

import asyncio
import contextlib
import errno
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from functools import partial
from typing import ClassVar

from migrated.core.errors import ProcessGone
from migrated.core.reasons.staying import Why
from migrated.core.syscall_rules import GUARDED_READ
from migrated.core.x86 import Call
from migrated.criu.syscall_overrides import restricted_ids
from migrated.linux.clock import cpu_time_ns
from migrated.linux.seccomp_notify import GETSID, POLLS, SEMAPHORE_PID, InterceptedCall, answer, answer_with
from migrated.probe.blocked_reads import awaited_files
from migrated.ptrace.tracee import Tracee
from migrated.relay.messages import EndOfInput
from migrated.relay.pending_syscalls import PendingSyscalls
from migrated.resources.interface.guest_side import Arrival, Guest, GuestSide, Obstacle, Severity
from migrated.resources.pools.messages import (
    RELAY_KIND,
    Operation,
    PipeData,
    PipeFilled,
    QueueOperation,
    QueueResult,
    SemaphoreCall,
    SemaphoreReady,
    SemaphoreResult,
    SemaphoresAtHome,
)
from migrated.resources.pools.queues.guarded_pipes import GuardedPipe
from migrated.resources.pools.queues.guest_end import GuestQueues
from migrated.resources.pools.semaphores.substitutes import map_substitutes, number_at, substitutes_of, wake_sleepers
from migrated.wire.messages import Message

_READ_BYTES_MAX = 1 << 30


class GuestSemaphores(GuestSide, PendingSyscalls):
    handles: ClassVar[tuple[type[Message], ...]] = (
        SemaphoreResult,
        SemaphoreReady,
        QueueResult,
        PipeFilled,
        PipeData,
        EndOfInput,
    )
    relayed = (RELAY_KIND,)
    syscalls: ClassVar[Collection[int]] = (GETSID, Call.IOCTL, *POLLS)

    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        GuestSide.__init__(self, guest, arrival)
        PendingSyscalls.__init__(self)
        self._pipes: dict[int, GuardedPipe] = {}
        self._queues = GuestQueues(guest, self._pipes, self._cpu_s)
        self.emulators += self, self._queues
        self._results: dict[int, asyncio.Future[int]] = {}
        self._sleepers: dict[int, dict[tuple[int, Operation], int]] = defaultdict(dict)
        """By semaphore: each thread and call that may sleep on a substitute -> its address.  Handlers nest calls."""
        section = arrival.prepare.section(SemaphoresAtHome)
        self._queue_operations = frozenset(QueueOperation if section.serves_queues else ())
        self._is_used = any(spec.kind == RELAY_KIND for spec in arrival.prepare.relays)
        if section.guarded_pipes:
            arrival.needs.intercepts_polls = True

    def at_barrier(self, arrival: Arrival) -> None:
        guest = self.guest
        for number in arrival.prepare.section(SemaphoresAtHome).guarded_pipes:
            self._pipes[number] = GuardedPipe(guest.relays.by_number[number], guest.jail.pids, guest.link.post)

    def adjust(self, arrival: Arrival, held: Mapping[int, Sequence[Tracee]]) -> None:
        for pid, numbers in arrival.prepare.section(SemaphoresAtHome).semaphores.items():
            if (threads := held.get(arrival.host_pids[pid])) is not None:
                map_substitutes(threads[0], numbers)

    def resume(self) -> None:
        """Threads that fell asleep on another host are not known here, so all repeat their requests."""
        for pid, address in self._substitutes():
            wake_sleepers(pid, address)

    def handle(self, message: Message) -> None:
        match message:
            case SemaphoreResult(thread=thread, result=result) if thread in self._results:
                self._results.pop(thread).set_result(result)
            case SemaphoreReady(semaphore=number):
                for (thread, _), address in self._sleepers.pop(number, {}).items():
                    wake_sleepers(thread, address)
            case QueueResult():
                self._queues.receive(message)
            case EndOfInput(relay=number):
                self._queues.wake_readers(number)
            case PipeFilled(relay=number) if number in self._pipes:
                self._queues.wake_readers(number)
                self.guest.relays.shared_input.told(number, self._pipes[number].announced)
            case PipeData(relay=number, data=data) if number in self._pipes:
                self._pipes[number].receive(data)

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        if call.number in POLLS:
            return self._takes_use(listener, call, call.number, list(call.words))
        if call.number == Call.IOCTL:
            return call.integer(1) == GUARDED_READ and self._takes_use(
                listener, call, Call.READ, [call.integer(0), *[0] * 5]
            )
        if call.integer(0) != SEMAPHORE_PID:
            return False
        number = number_at(call.tid, call.words[2])
        if number is not None and call.words[1] in self._queue_operations:
            self._queues.take(listener, call, number)
        elif number is None or call.words[1] >= len(Operation):
            answer(listener, call, errno.EINVAL)
        else:
            self._begin(listener, partial(self._forward, call, number), "semaphore")
        return True

    async def obstacles(self, pids: list[int], *, for_dump: bool) -> list[Obstacle]:
        """A tree with its own filter is restored without the jail's, and its requests would reach nobody."""
        if for_dump and self._is_used and restricted_ids(pids) and self._substitutes():
            return [Obstacle(Why.SEMAPHORE_SECCOMP(), Severity.LASTING)]
        return []

    async def _forward(self, call: InterceptedCall, number: int, listener: int) -> None:
        operation = Operation(call.words[1])
        for pipe in self._pipes.values():
            pipe.report_reads(call.tid)
        if operation is Operation.POST:
            await self.guest.outputs.packets_passed()
            self.guest.relays.drain_output()
        sleeper = call.tid, Operation.WAIT if operation is Operation.LAST_TRY else operation
        self._sleepers[number][sleeper] = call.words[2]
        arrived = self._results[call.tid] = asyncio.get_running_loop().create_future()
        self.guest.link.post(SemaphoreCall(call.tid, number, operation, self._cpu_s()))
        result = await arrived
        if result != -errno.EAGAIN or operation not in (Operation.WAIT, Operation.POST):
            self._sleepers[number].pop(sleeper, None)
        answer_with(listener, call, result)
        if operation is not Operation.POST and not result:
            for pipe in self._pipes.values():
                pipe.is_read_by_home = False
            self.guest.relays.shared_input.expect_reader()

    def _takes_use(self, listener: int, call: InterceptedCall, number: int, arguments: list[int]) -> bool:
        """Whether the call, which polls or stands for a read, concerns a guarded pipe."""
        files = awaited_files(call.tid, number, arguments) if self._pipes else set()
        if pipes := [pipe for pipe in self._pipes.values() if pipe.file in files]:
            self._begin(listener, partial(self._prepare_use, call, pipes), "guarded pipe")
        return bool(pipes)

    async def _prepare_use(self, call: InterceptedCall, pipes: list[GuardedPipe], listener: int) -> None:
        is_poll = call.number in POLLS
        try:
            for pipe in pipes:
                await pipe.before_call(call.tid, 0 if is_poll else min(call.words[2], _READ_BYTES_MAX))
        finally:
            answer(listener, call, None if is_poll else 0)

    def _cpu_s(self) -> float | None:
        with contextlib.suppress(OSError):  # only orphans are left
            return cpu_time_ns(self.guest.body) / 1e9
        return None

    def _substitutes(self) -> list[tuple[int, int]]:
        found = []
        for pid in self.guest.jail.pids() if self._is_used else ():
            with contextlib.suppress(ProcessGone):
                found += [(pid, address) for address in substitutes_of(pid)]
        return found
