"""What home says to a running guest.

A lease is heard at once, whatever the shim is doing: a body whose dump, or whose way home, takes longer than lease and
grace time would otherwise be given up although both nodes are well.  So is what became of a signal, and a free port,
for which the body waits, and the shim with it.  The rest is dealt with in order.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from migrated.guest.relays import GuestRelays
from migrated.relay.fifo_messages import FifoReady
from migrated.relay.input_messages import InputShown, InputWaits
from migrated.relay.socket_messages import Answered, Claimed, Door, Incoming, Renamed
from migrated.resources.inet.guest import GuestNetwork
from migrated.resources.inet.messages import Frame, InputThere, PortFound
from migrated.resources.tasks.kill_emulation import SentSignals
from migrated.resources.tasks.messages import SignalAnswered
from migrated.wire.link import Link
from migrated.wire.messages import (
    AnyMessage,
    Broken,
    Capture,
    Data,
    EndOfInput,
    LeaseGranted,
    OffsetMoved,
    Resume,
    SendOn,
    Taken,
)

_WAITING_MAX = 2048


class Hearing:
    """The only reader of the link while the body lives; `run` goes on beside whoever asks for the next order.

    What relays carry is dealt with here, too, unless an order came before it that is not yet carried out.
    `on_lease` may not wait.
    """

    def __init__(
        self,
        link: Link,
        relays: GuestRelays,
        network: GuestNetwork,
        signals: SentSignals,
        on_lease: Callable[[LeaseGranted], None],
    ) -> None:
        self._link = link
        self._relays = relays
        self._network = network
        self._signals = signals
        self._on_lease = on_lease
        self._waiting: asyncio.Queue[AnyMessage | Exception] = asyncio.Queue(_WAITING_MAX)
        self._is_free = True
        self._holds_packets = False
        """They must not overtake a new offset, nor a Resume: the network of a stopped body drops them."""

    async def run(self) -> None:
        """Hear until the link is lost, which `order` tells in its turn.  Cancel to stop."""
        try:
            while True:
                await self._take(await self._link.receive())
        except Exception as error:
            await self._waiting.put(error)

    async def order(self) -> AnyMessage:
        """The next thing to do; to ask for it says that the last one is done.  Raises what ended the hearing."""
        while True:
            self._is_free = self._waiting.empty()
            self._holds_packets &= not self._is_free
            message = await self._waiting.get()
            if isinstance(message, Exception):
                raise message
            if isinstance(message, Capture | SendOn):
                self._holds_packets = False  # that waits for home's answers
            if not self._carried(message):
                return message

    async def _take(self, message: AnyMessage) -> None:
        if isinstance(message, LeaseGranted):
            self._on_lease(message)
        elif isinstance(message, SignalAnswered):
            self._signals.answered(message)
        elif isinstance(message, PortFound):
            self._network.port_found(message)
        # These two also while an order is carried out, which may wait for what home answers.
        elif isinstance(message, Frame) and not self._holds_packets:
            self._network.frame(message.data)
        elif isinstance(message, InputThere):
            if (awaited := self._network.awaited(message)) is not None:
                self._relays.shared_input.told((message.local, message.remote), awaited)
        elif isinstance(message, Door | Renamed | Claimed | FifoReady):
            self._relays.handle(message)
        elif not (self._is_free and self._carried(message)):
            self._is_free = False
            self._holds_packets |= isinstance(message, Resume | OffsetMoved)
            await self._waiting.put(message)

    def _carried(self, message: AnyMessage) -> bool:
        match message:
            case Data() | Taken() | InputWaits() | InputShown() | EndOfInput() | Broken():
                self._relays.handle(message)
            case Answered() | Incoming():
                self._relays.handle(message)
            case Frame(data=data):
                self._network.frame(data)
            case _:
                return False
        return True
