"""CPU time of a placed process, which has used none before it starts."""

from migrated.resources.cputime.guest_side import GuestCpuTime
from migrated.resources.cputime.times import Account
from migrated.resources.interface.guest_side import Arrival, Guest


class PlacedCpuTime(GuestCpuTime):
    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        super().__init__(guest, arrival)
        self._accounts = {guest.spec.pid: Account()}
