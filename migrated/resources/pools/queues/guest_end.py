"""Queues in the guest shim: passes a thread's whole `get` or `put` to home, and the answer into the thread's memory.

The thread stays in its system call until then, and no move or recovery point begins while it does.  So whenever the
tree is stopped, each message is either in home's pipe or in the process, and the shims have nothing to carry along.
"""

import asyncio
import contextlib
import errno
import logging
import os
import signal
from collections import defaultdict
from collections.abc import Callable, Mapping
from functools import partial

from migrated.linux.seccomp_notify import InterceptedCall, answer, still_waits
from migrated.relay.pending_syscalls import PendingSyscalls
from migrated.resources.interface.guest_side import Guest
from migrated.resources.pools.messages import QueueCall, QueueOperation, QueueOutcome, QueueResult
from migrated.resources.pools.queues.guarded_pipes import GuardedPipe
from migrated.resources.pools.queues.requests import QueueRequest
from migrated.resources.pools.semaphores.substitutes import number_at, wake_sleepers

_log = logging.getLogger(__name__)


class GuestQueues(PendingSyscalls):
    """`pipes`: the guarded pipes, by relay.  `cpu_s` returns the root's CPU time."""

    def __init__(self, guest: Guest, pipes: Mapping[int, GuardedPipe], cpu_s: Callable[[], float | None]) -> None:
        super().__init__()
        self._guest = guest
        self._pipes = pipes
        self._cpu_s = cpu_s
        self._results: dict[int, asyncio.Future[QueueResult]] = {}
        self._sleepers: dict[int, dict[int, int]] = defaultdict(dict)
        """By relay: each thread that may sleep until the pipe has data -> the address of the queue's lock."""

    def take(self, listener: int, call: InterceptedCall, lock: int) -> None:
        """Begin to serve a request on the queue whose lock is the semaphore with this number."""
        self._begin(listener, partial(self._serve, call, lock), "queue")

    def receive(self, result: QueueResult) -> None:
        """Home has answered."""
        if result.thread in self._results:
            self._results.pop(result.thread).set_result(result)

    def wake_readers(self, relay: int) -> None:
        """The pipe at home has data, or has lost its last writer."""
        for thread, address in self._sleepers.pop(relay, {}).items():
            wake_sleepers(thread, address)

    async def _serve(self, call: InterceptedCall, lock: int, listener: int) -> None:
        with contextlib.ExitStack() as opened:
            try:
                memory = opened.enter_context(open(f"/proc/{call.tid}/mem", "r+b", buffering=0))
                request = QueueRequest(call, memory.fileno())
                asked = self._describe(call, lock, request)
            except OSError as error:
                return answer(listener, call, error.errno)
            if asked is None or not still_waits(listener, call):
                return answer(listener, call, errno.EINVAL)
            result = await self._ask_home(asked, call.words[2])
            try:
                request.complete(result)
            except OSError as error:
                if still_waits(listener, call):  # it would go on as if home had done nothing, and skip a message
                    _log.error("guest.queue_answer_lost", extra={"pid": self._guest.spec.pid, "why": str(error)})
                    os.kill(call.tid, signal.SIGKILL)
            return answer(listener, call, 0)

    def _describe(self, call: InterceptedCall, lock: int, request: QueueRequest) -> QueueCall | None:
        """None unless the pipe and the counter are at home too."""
        relay = next((one.spec.relay for one in self._guest.relays if one.identity == request.pipe), None)
        counter = number_at(call.tid, request.counter) if request.counter else None
        if relay is None or (request.counter and counter is None):
            return None
        operation = QueueOperation(call.words[1])
        data = request.message() if operation is QueueOperation.PUT else b""
        asked = QueueCall(call.tid, operation, lock, relay, counter, request.size_bytes, data, self._cpu_s())
        if call.tid == self._guest.body:  # several threads would not repeat their calls in the same order
            asked.fd, asked.mailbox = request.fd, request.mailbox()
        return asked

    async def _ask_home(self, asked: QueueCall, lock_address: int) -> QueueResult:
        for pipe in self._pipes.values():
            pipe.report_reads(asked.thread)
        if asked.operation is QueueOperation.PUT:
            await self._guest.outputs.packets_passed()
            self._guest.relays.drain_output()
        self._sleepers[asked.relay][asked.thread] = lock_address
        arrived = self._results[asked.thread] = asyncio.get_running_loop().create_future()
        self._guest.link.post(asked)
        result: QueueResult = await arrived
        if result.outcome is not QueueOutcome.EMPTY or asked.operation is not QueueOperation.GET:
            self._sleepers[asked.relay].pop(asked.thread, None)
        if asked.operation is not QueueOperation.PUT and asked.relay in self._pipes:
            is_served = result.outcome in (QueueOutcome.DONE, QueueOutcome.EMPTY)
            self._pipes[asked.relay].is_read_by_home = is_served
            self._guest.relays.shared_input.is_of_worker = is_served and bool(asked.mailbox)
            if not is_served:
                self._guest.relays.shared_input.expect_reader()
        return result
