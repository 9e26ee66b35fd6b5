"""The names of a placed process.  Its held process already shows those of its first program."""

import asyncio
from typing import Final

from migrated.core.x86 import Call
from migrated.linux.seccomp_notify import InterceptedCall
from migrated.resources.interface.guest_side import Arrival
from migrated.resources.names.guest_side import GuestNames

_FIRST_POLL_S: Final = 2.0


class PlacedNames(GuestNames):
    _has_begun = False

    def at_barrier(self, arrival: Arrival) -> None:
        super().at_barrier(arrival)
        self._keeps_names = arrival.profile.keeps_name

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        if call.number == Call.SET_TID_ADDRESS and not self._has_begun:
            self._has_begun = True
            return False
        return super().intercept(listener, call)

    async def run(self) -> None:
        if not self._keeps_names:
            await asyncio.sleep(_FIRST_POLL_S)  # most jobs have ended by then
            await super().run()
