"""Keeps a body from missing input that was written at home before.  Runs in the guest shim; see docs/dev/order.md.

A *look* is a call that reads or polls a pipe or socket.  Before each, the hooks check the job's mark (see
mfs/protocol/input_doubts.py).  If that is too low they make the ioctl INPUT_LOOK, which is held until home has
confirmed the inputs.  The hooks repeat it after EINTR, so no wait is long.
"""

import asyncio
import contextlib
import errno
import itertools
import os
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from migrated.core.errors import ProcessGone
from migrated.core.recall import Cause
from migrated.core.unhooked_calls import IOCTL
from migrated.core.x86 import Call
from migrated.linux.cached_stat import stat_cached
from migrated.linux.clock import now
from migrated.linux.seccomp_notify import InterceptedCall, answer
from migrated.mfs.protocol.input_doubts import last_doubt_ns, set_mark
from migrated.mfs.protocol.request_order import RequestOrder
from migrated.probe.blocked_reads import awaited_files
from migrated.relay.guest_table import GuestRelays
from migrated.relay.messages import Confirmation, ConfirmInput, InputConfirmed, InputInDoubt
from migrated.relay.needless_calls import NeedlessCalls
from migrated.relay.output_switches import HoldForRecall
from migrated.relay.pending_syscalls import PendingSyscalls
from migrated.relay.read_on_demand import AnnouncedInput
from migrated.wire.message_link import MessageLink

_NO_MARK, _CONFIRMED, _OWN_INPUT_COMPLETE, _ALL_INPUT_COMPLETE = range(4)
"""The levels of the mark.  At the second, input is left over; at the third, only input that others share."""
_HELD_S: Final = 0.05
"""A move waits for the held calls, and home's answer may be queued behind the order for that move."""
_RETRY_S: Final = 0.005
_LEFT_S: Final = 0.1
"""How long it is believed that input is left at home.  Other readers can take it without notice."""


class _Question(NamedTuple):
    """`doubt_ns`: the last doubt before it was asked."""

    answered: asyncio.Event
    doubt_ns: int


class InputLooks(PendingSyscalls):
    """Answers INPUT_LOOK for one guest.  `recall`: see `Guest.recall`."""

    def __init__(self, relays: GuestRelays, link: MessageLink, recall: HoldForRecall) -> None:
        super().__init__()
        self._relays, self._link, self._recall = relays, link, recall
        self._directory = -1
        self._opening = asyncio.Lock()
        self._numbers = itertools.count()
        self._asked: dict[int, _Question] = {}
        self._awaited: dict[int, _Question] = {}
        """By thread: the question for which it has waited in vain."""
        self._confirmed_ns: int | None = None
        """The last doubt that home's confirmation covers; None if the link has brought a later one."""
        self._doubted = -1
        self._left: set[int] = set()
        self._asked_s = 0.0
        self._calls = NeedlessCalls()
        self._calls.is_counting = True
        relays.on_input_queued = self._update_mark

    @property
    def _is_confirmed(self) -> bool:
        return self._directory >= 0 and not self._asked and self._confirmed_ns == last_doubt_ns(self._directory)

    def take(self, listener: int, call: InterceptedCall) -> None:
        """Answer the call, now or later.  Raises ProcessGone."""
        if self._is_confirmed and self._calls.needs_precaution():
            self._recall(listener, call, Cause.PRECAUTION, "poll hundreds of times a second while input waits at home")
        else:
            self._begin(listener, partial(self._answer, call), "look")

    def hold(self, listener: int, call: InterceptedCall, go_on: Callable[[], None]) -> None:
        """Like `take`, for the look itself.  That cannot be repeated, so its job is recalled instead."""

        async def prepare(_: int) -> None:
            with contextlib.suppress(ProcessGone):
                if await self._is_settled(
                    call.tid, Call.READ if call.number == IOCTL else call.number, list(call.words)
                ):
                    go_on()
                else:
                    self._awaited.pop(call.tid, None)
                    self._recall(listener, call, Cause.PRECAUTION, "poll an input that has data at home")

        self._begin(listener, prepare, "look")

    def handle(self, message: InputConfirmed | InputInDoubt) -> None:
        """Take a message from home."""
        if isinstance(message, InputInDoubt):
            self._confirmed_ns, self._doubted = None, message.number
        elif (question := self._asked.pop(message.number, None)) is not None:
            self._confirmed_ns = question.doubt_ns if message.number > self._doubted else None
            self._left = set(message.left)
            question.answered.set()
        self._update_mark()

    def close(self) -> None:
        """Answer no more calls."""
        self.abandon()
        if self._directory >= 0 and isinstance(self._link.order, RequestOrder):
            self._link.order.input_marks.remove(self._link.job)
            os.close(self._directory)
        self._directory = -1

    async def _answer(self, call: InterceptedCall, listener: int) -> None:
        number, arguments, is_settled = call.integer(2), [*call.words[3:5], 0, 0, 0, 0], True
        try:
            is_settled = await self._is_settled(
                call.tid, number, arguments, waits=number == Call.READ and bool(arguments[1])
            )
        finally:
            answer(listener, call, 0 if is_settled else errno.EINTR)

    async def _is_settled(self, tid: int, number: int, arguments: list[int], *, waits: bool = False) -> bool:
        """Whether this call finds what its inputs had at home, at some time since it was first made.

        `waits`: it is a blocking read, which gets input that is left at home in the usual way.
        """
        with contextlib.suppress(FileNotFoundError, ProcessLookupError, ProcessGone):  # it has been killed
            await self._find_directory(tid)
            return self._link.is_closed or await self._settle(tid, awaited_files(tid, number, arguments), waits)
        return True

    async def _settle(self, tid: int, files: set[tuple[int, int]], waits: bool) -> bool:
        inputs, question = self._inputs_among(files), self._awaited.pop(tid, None)
        empty = set() if waits else _empty(inputs)
        is_looped = any(self._relays.by_number[number].spec.is_looped for number in empty)
        if question is None and inputs and (not self._is_confirmed or is_looped or empty & self._left):
            if is_looped and not await self._is_output_written():
                return False
            question = self._ask(empty)
        elif not self._asked and (not self._is_confirmed or now() > self._asked_s + _LEFT_S):
            self._ask(set())  # only to get the mark back
        if question is None:
            self._update_mark()
            return True
        if not await _is_set_soon(question.answered):
            self._awaited[tid] = question
            return False
        await asyncio.sleep(0)  # a copy of a shared pipe's data is written in the loop's next turn
        is_left = not waits and bool(_empty(self._inputs_among(files)) & self._left)
        if is_left:  # the job is being moved or recalled
            await asyncio.sleep(_RETRY_S)
        return not is_left

    async def _is_output_written(self) -> bool:
        is_written = asyncio.Event()
        self._relays.outputs.after(is_written.set, is_written.set, Confirmation.RELEASED)
        return await _is_set_soon(is_written)

    def _inputs_among(self, files: set[tuple[int, int]]) -> dict[int, AnnouncedInput]:
        """By relay: the open inputs that go to one of these files.  They have all that fits of what has arrived."""
        inputs = {}
        for relay in self._relays if files else ():
            if (sink := relay.sink) is not None and not relay.spec.is_terminal:
                sink.write_queued()
                if sink.fd >= 0 and (end := relay.awaited(sink)).file in files:
                    inputs[relay.spec.relay] = end
        return inputs

    def _ask(self, empty: set[int]) -> _Question:
        number, self._asked_s = next(self._numbers), now()
        self._asked[number] = _Question(asyncio.Event(), last_doubt_ns(self._directory))
        self._update_mark()
        self._relays.report_peeked_reads()
        self._link.post(ConfirmInput(number, sorted(empty)), overtakes=True)
        return self._asked[number]

    def _update_mark(self) -> None:
        if self._directory < 0:
            return
        level = _NO_MARK if self._confirmed_ns is None or self._asked else _ALL_INPUT_COMPLETE
        for relay in self._relays:
            if relay.sink is None or relay.sink.fd < 0 or relay.sink.broken or relay.spec.is_terminal:
                continue
            if relay.spec.relay in self._left or relay.spec.is_looped or not relay.sink.is_written:
                level = min(level, _OWN_INPUT_COMPLETE if relay.spec.is_lent or relay.spec.is_shared else _CONFIRMED)
        set_mark(self._directory, self._confirmed_ns or last_doubt_ns(self._directory), level)

    async def _find_directory(self, tid: int) -> None:
        """Open the job's /proc.  That passes its root, which may wait for home.  Raises OSError."""
        async with self._opening:
            if self._directory >= 0:
                return
            flags = os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
            directory = await asyncio.to_thread(os.open, f"/proc/{tid}/root/proc", flags)
            with contextlib.ExitStack() as on_error:
                on_error.callback(os.close, directory)
                if stat_cached(f"/proc/self/fd/{directory}").st_dev == stat_cached(f"/proc/{tid}/root").st_dev:
                    raise FileNotFoundError(errno.ENOENT, "it has left the root of its jail")
                if isinstance(self._link.order, RequestOrder):
                    self._link.order.input_marks.add(self._link.job, directory)
                on_error.pop_all()
            self._directory = directory


def _empty(inputs: dict[int, AnnouncedInput]) -> set[int]:
    return {number for number, end in inputs.items() if not end.is_filled()}


async def _is_set_soon(event: asyncio.Event) -> bool:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(_HELD_S):
            await event.wait()
    return event.is_set()
