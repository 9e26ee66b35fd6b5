"""The home shim's half of the talk with one guest shim: one reader, answers handed to whoever asked.

Relay bytes, leases and the body's events are dealt with at once, in order; everything else is an answer to the
step that is under way and waits in a short queue (a full queue makes TCP slow the other side down).
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from typing import TypeVar

from migrated.core.commit_states import State
from migrated.home.state import HomeState
from migrated.linux.clock import now
from migrated.probe.socket_state import copy_socket
from migrated.relay.fifo_messages import FifoFound, FifoLeft, FifoTaken, FifoWanted, PipeResized
from migrated.relay.input_messages import InputWanted, KeysFlushed, KeysLeft, ShownRead
from migrated.relay.socket_messages import Answered, Called, CalledByName, Claim, Closed, DoorMade, Found, Listens
from migrated.resources.inet.messages import Bound, Frame, InputAsked, NotAccepted, PortAsked, PortFound, PortTried
from migrated.resources.inet.user_sockets import free_port
from migrated.resources.tasks.exec_names import Named
from migrated.resources.tasks.messages import ChildBorn, SignalSent
from migrated.resources.tasks.renice import HomeSteering
from migrated.wire.link import Link, LinkLost
from migrated.wire.messages import (
    AnyMessage,
    BadMessage,
    BodyContinued,
    BodyEnded,
    BodyStopped,
    Broken,
    Data,
    EndOfInput,
    Failed,
    LeaseAsked,
    LeaseGranted,
    MemberGone,
    MemberStopped,
    ModesChanged,
    OffsetMoved,
    Resume,
    Resumed,
    Taken,
    Usage,
)
from migrated.wire.recall_messages import RecallWanted
from omprotocol.errors import MosixError

_QUEUE_LENGTH = 16
_Answer = TypeVar("_Answer", bound=AnyMessage)
BodyEvent = (
    BodyEnded | MemberGone | MemberStopped | BodyStopped | BodyContinued | ModesChanged | EndOfInput | Broken | Closed
)


class GuestFailed(MosixError):
    """The guest's node could not do what was asked; the body is as it was before."""

    def __init__(self, why: str) -> None:
        super().__init__("guest-failed", why)


class Conversation:
    """Reads one link until it is lost; `lost` is set then.  `patience_s`: a silence as long counts as lost, too."""

    def __init__(self, shim: HomeState, link: Link, on_body: Callable[[BodyEvent], None]) -> None:
        self._shim = shim
        self._link = link
        self._on_body = on_body
        self._answers: asyncio.Queue[AnyMessage | None] = asyncio.Queue(_QUEUE_LENGTH)
        self.lost = asyncio.Event()
        self.why_lost = ""
        self._why_failed = ""
        self._patience_s: float | None = None
        self._limit: asyncio.Timeout | None = None
        self._resuming = 0
        self._steering = HomeSteering(lambda: {shim.pid, *shim.family.born})

    @property
    def patience_s(self) -> float | None:
        """None: for ever.  Holds from now on, also for what is being waited for."""
        return self._patience_s

    @patience_s.setter
    def patience_s(self, seconds: float | None) -> None:
        self._patience_s = seconds
        if self._limit is not None and not self._limit.expired():
            self._limit.reschedule(None if seconds is None else asyncio.get_running_loop().time() + seconds)

    async def run(self) -> None:
        """Read until the link is lost.  Never raises for what the peer does."""
        try:
            while True:
                try:
                    async with asyncio.timeout(self._patience_s) as self._limit:
                        message = await self._link.receive()
                finally:
                    self._limit = None
                await self._take(message)
        except TimeoutError:
            self.why_lost = f"no sign of life for {self._patience_s} s"
        except (LinkLost, BadMessage) as error:
            self.why_lost = str(error)
        finally:
            self.lost.set()
            if self._answers.full():
                self._answers.get_nowait()
            self._answers.put_nowait(None)

    async def answer(self, kind: type[_Answer], timeout_s: float) -> _Answer:
        """Wait for an answer of this kind.  Raises GuestFailed, LinkLost, TimeoutError."""
        async with asyncio.timeout(timeout_s):
            while True:
                message = await self._answers.get()
                if message is None:
                    self._answers.put_nowait(None)
                    raise LinkLost(self.why_lost)
                if isinstance(message, kind):
                    return message
                if isinstance(message, Failed):
                    raise GuestFailed(message.why)

    async def next_answer(self, timeout_s: float) -> AnyMessage:
        """Wait for any answer.  Raises GuestFailed, LinkLost, TimeoutError."""
        async with asyncio.timeout(timeout_s):
            message = await self._answers.get()
        if message is None:
            self._answers.put_nowait(None)
            raise LinkLost(self.why_lost)
        if isinstance(message, Failed):
            raise GuestFailed(message.why)
        return message

    def blame(self) -> None:
        """A step has failed: raises GuestFailed when the guest had said why, however that was noticed here."""
        if self._why_failed:
            raise GuestFailed(self._why_failed)

    async def let_go_on(self) -> None:
        """Call off what was ordered: the body runs on where it is, and answers to earlier orders are dropped.

        They would be taken for answers to later ones, or fill the queue, and nobody would hear the guest ask for its
        lease.  Raises LinkLost.
        """
        if self.lost.is_set():
            raise LinkLost(self.why_lost)
        self._resuming += 1
        dropped, self._answers = self._answers, asyncio.Queue(_QUEUE_LENGTH)
        while not dropped.empty():
            dropped.get_nowait()
        self._link.post(Resume())

    async def _take(self, message: AnyMessage) -> None:
        match message:
            case Data() | Taken() | EndOfInput() | Broken() | Closed():
                self._shim.claim.effect()
                if isinstance(message, Broken) and self._shim.new_fifos is not None:
                    self._shim.new_fifos.handle(message)
                self._shim.relays.handle(message)
                if isinstance(message, EndOfInput | Broken | Closed):
                    self._on_body(message)
            case FifoWanted() | FifoFound() | FifoTaken() | FifoLeft() | PipeResized():
                self._shim.claim.effect()
                if self._shim.new_fifos is not None:
                    self._shim.new_fifos.handle(message)
            case OffsetMoved():
                self._shim.claim.effect()
                self._shim.files.offsets.hear(message)
            case ChildBorn():
                self._shim.born_away.are_there = True
                if self._shim.state is State.AWAY:
                    self._shim.born_away.stand_in()
            case RecallWanted():
                self._shim.recalls.put_nowait((self._link, message, now()))
            case Named():
                self._shim.names.hear(message)
                if self._shim.state is State.AWAY:
                    self._shim.names.show()
            case SignalSent():
                self._shim.claim.effect()
                self._shim.signals.handle(message, self._link.post)
            case Answered() | CalledByName() | InputWanted() | ShownRead() | KeysLeft() | KeysFlushed():
                self._shim.claim.effect()
                self._shim.relays.handle(message)
            case DoorMade() | Called() | Listens() | Claim():
                self._shim.claim.effect()
                if self._shim.doors is not None:
                    self._shim.doors.handle(message)
            case Found():
                self._take_found(message)
            case Frame(data=data):
                self._shim.claim.effect()
                self._shim.network.frame(data)
            case InputAsked():
                self._shim.network.wanted(message)
            case NotAccepted(call=call):
                self._shim.network.call_again(call)
            case Bound(sockets=sockets):
                self._shim.claim.effect()
                self._shim.network.bound(sockets)
            case PortAsked(number=number, protocol=protocol, is_6=is_6):
                self._link.post(PortFound(number=number, port=free_port(self._shim.user, protocol, is_6=is_6)))
            case PortTried(number=number, protocol=protocol, address=address, options=options):
                is_taken = self._shim.network.is_taken(protocol, address, options)
                self._link.post(PortFound(number=number, port=0 if is_taken else address[1]))
            case LeaseAsked(number=number):
                self._shim.lease.answered(now())
                if number:
                    self._link.post(LeaseGranted(number=number, changes=self._steering.changes()))
            case Usage(cpu_s=cpu_s, rss_bytes=rss_bytes, run_delay_s=run_delay_s, members=members):
                self._shim.cpu_s, self._shim.rss_bytes, self._shim.run_delay_s = cpu_s, rss_bytes, run_delay_s
                self._shim.member_uses = members
            case BodyEnded() | MemberGone() | MemberStopped() | BodyStopped() | BodyContinued() | ModesChanged():
                self._shim.claim.effect()
                self._on_body(message)
            case Resumed():
                self._resuming -= 1
            case _ if not self._resuming:
                if isinstance(message, Failed):
                    self._why_failed = message.why
                await self._answers.put(message)

    def _take_found(self, found: Found) -> None:
        """Only a guest of this very node may name a process here."""
        residence = self._shim.residence
        if residence is None or residence.link is not self._link or residence.destination.node != self._shim.spec.node:
            return
        with contextlib.suppress(OSError):  # then the body has a socket without a peer
            self._shim.relays.keep(found.relay, copy_socket(found.pid, found.fd))
