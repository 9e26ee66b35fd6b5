"""The terminal of a placed process.  It is made before the process, in a devpts of its own."""

from migrated.jail.standing.terminal import JobTerminal
from migrated.relay.termios import packet_mode
from migrated.resources.interface.guest_side import Arrival, Guest
from migrated.resources.tty.guest_side import GuestTerminal


class PlacedTerminal(GuestTerminal):
    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        has_terminal = any(spec.kind == "tty" for spec in arrival.prepare.relays)
        index = arrival.prepare.jail.get("tty_index")
        if has_terminal and index is None:
            raise ValueError("its terminal is no pseudo terminal")
        super().__init__(guest, arrival)
        if has_terminal and index is not None:
            arrival.needs.job_terminal = terminal = JobTerminal(index, guest.spec.uid)
            guest.cleanup.callback(terminal.close)
            packet_mode(terminal.master)
            self._adopt(arrival, terminal.master, terminal.slave)

    def at_barrier(self, arrival: Arrival) -> None:
        self.guest.jail.terminal_fd = self._relays.master
