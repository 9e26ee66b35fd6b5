"""The names of a placed process.  A held process cannot show a new name, so a rename waits for the usual deputy."""

import asyncio
from typing import Final

from migrated.core.recall import Cause
from migrated.core.x86 import Call
from migrated.deputy.cmdline import Names, read_names
from migrated.jail.standing.syscalls import PR_SET_NAME
from migrated.linux.seccomp_notify import InterceptedCall, answer
from migrated.probe.sockets.sent_descriptors import read_memory
from migrated.resources.interface.guest_side import Arrival
from migrated.resources.names.guest_side import GuestNames
from migrated.resources.names.messages import NamesChanged

_FIRST_REPORT_S: Final = 2.0
_NAME_BYTES: Final = 16
_ACTION: Final = "change its name"


class PlacedNames(GuestNames):
    syscalls = (Call.PRCTL, *GuestNames.syscalls)

    def at_barrier(self, arrival: Arrival) -> None:
        super().at_barrier(arrival)
        self._keeps_names = arrival.profile.keeps_name

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        if call.number != Call.PRCTL:
            return call.tid != self.guest.body and super().intercept(listener, call)
        if call.integer(0) != PR_SET_NAME:
            return False
        if call.tid != self.guest.body or not (name := read_memory(call.tid, call.words[1], _NAME_BYTES)):
            answer(listener, call, None)
        else:
            names = Names(name.partition(b"\0")[0], read_names(call.tid).line)
            self.guest.link.post(NamesChanged(pid=self.guest.spec.pid, names=names))
            self.guest.recall(listener, call, Cause.NEW_NAME, _ACTION)
        return True

    async def run(self) -> None:
        if not self._keeps_names:
            await asyncio.sleep(_FIRST_REPORT_S)  # most jobs have ended by then
            await super().run()
