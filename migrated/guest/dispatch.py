"""The guest shim's message dispatcher.  Each message's `delivery` says whether it may overtake an order.

Leases are urgent, for example: otherwise a body whose dump takes longer than lease and grace time would be given up
although both nodes are well.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable

from migrated.guest.state import GuestState
from migrated.relay.guest_table import GuestRelays
from migrated.relay.messages import OutputConfirmed
from migrated.resources.interface.guest_side import GuestSide
from migrated.wire.messages import Capture, Delivery, LeaseGranted, Message, SendOn

_WAITING_MAX = 2048


class GuestDispatcher:
    """The only reader of the link while the body lives.  `on_lease` gets each granted lease, and must not block."""

    def __init__(self, guest: GuestState, on_lease: Callable[[LeaseGranted], None]) -> None:
        self._guest = guest
        self._on_lease = on_lease
        self._kinds: dict[type[Message], list[GuestSide]] = defaultdict(list)
        for kind in guest.kinds:
            for message in kind.handles:
                self._kinds[message].append(kind)
        self._waiting: asyncio.Queue[Message | Exception] = asyncio.Queue(_WAITING_MAX)
        self._is_idle = True
        self._holds_packets = False

    async def run(self) -> None:
        """Read messages until cancelled.  An error is queued, and `order` raises it after the earlier messages."""
        try:
            while True:
                message = await self._guest.link.receive(self._overtake)
                if message.delivery is Delivery.UPDATE:
                    await self._carry_out(message)
                elif not self._overtake(message):
                    self._is_idle = False
                    self._holds_packets |= message.holds_packets
                    await self._waiting.put(message)
        except Exception as error:
            await self._waiting.put(error)

    async def order(self) -> Message:
        """Return the next order for the shim itself.  Calling this marks the previous order as complete."""
        while True:
            self._is_idle = self._waiting.empty()
            self._holds_packets &= not self._is_idle
            message = await self._waiting.get()
            if isinstance(message, Exception):
                raise message
            if isinstance(message, Capture | SendOn):
                self._holds_packets = False  # these wait for home's acknowledgements
            if message.delivery is not Delivery.ORDER:
                self._handle(message)
            elif self._kinds.get(type(message)):
                await self._carry_out(message)
            else:
                return message

    async def _carry_out(self, message: Message) -> None:
        for kind in self._kinds.get(type(message), ()):
            if (work := kind.handle(message)) is not None:
                await work

    def _overtake(self, message: Message) -> bool:
        """Handle the message now, if it need not wait for earlier orders."""
        if not isinstance(message, LeaseGranted):
            self._guest.idle.end()
        if may := self._may_overtake(message):
            self._handle(message)
        return may

    def _may_overtake(self, message: Message) -> bool:
        if message.delivery is Delivery.PACKET:
            return self._is_idle or not self._holds_packets
        return message.delivery is Delivery.URGENT or (self._is_idle and message.delivery is Delivery.STREAM)

    def _handle(self, message: Message) -> None:
        for kind in self._kinds.get(type(message), ()):
            kind.handle(message)
        if isinstance(message, GuestRelays.handles):
            self._guest.relays.handle(message)
        elif isinstance(message, OutputConfirmed):
            self._guest.outputs.confirmed(message)
        elif isinstance(message, LeaseGranted):
            self._on_lease(message)
