"""The names of a placed process.  A held process cannot show a new name, so a job that gives itself one is recalled."""

from __future__ import annotations

import asyncio
from typing import Final

from migrated.core.recall import Cause
from migrated.core.x86 import Call
from migrated.jail.standing.syscalls import PR_SET_NAME
from migrated.linux.seccomp_notify import InterceptedCall, answer
from migrated.resources.interface.guest_side import Arrival
from migrated.resources.names.guest_side import GuestNames

_FIRST_REPORT_S: Final = 2.0


class PlacedNames(GuestNames):
    syscalls = (Call.PRCTL,)

    def at_barrier(self, arrival: Arrival) -> None:
        super().at_barrier(arrival)
        self._keeps_names = arrival.profile.keeps_name

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        if call.integer(0) != PR_SET_NAME:
            return False
        if call.tid == self.guest.body:
            self.guest.recall(listener, call, Cause.PRECAUTION, "change its name")
        else:
            answer(listener, call, None)
        return True

    async def run(self) -> None:
        if not self._keeps_names:
            await asyncio.sleep(_FIRST_REPORT_S)  # most jobs have ended by then
            await super().run()
