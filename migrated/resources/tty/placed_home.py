"""The terminal of a placed job.  Each job has its own on the host, which is relayed as for any guest."""

from typing import Final

from migrated.jail.devpts import INDEX_LIMIT
from migrated.probe.fds import Descriptor
from migrated.relay.messages import Data, InputWanted, TerminalInputUnread
from migrated.relay.termios import pseudo_terminal_index
from migrated.resources.interface.home_side import Move
from migrated.resources.interface.placed_home import PlacerSide, refusal_of
from migrated.resources.tty.home_side import HomeTerminal
from migrated.resources.tty.messages import RelayedTerminal
from migrated.wire.messages import Message, Prepare

_TYPED_BYTES_MAX: Final = 1024
"""Well below the size of a terminal's input queue."""


class PlacerTerminal(PlacerSide, HomeTerminal):
    """Keys that are typed ahead during a build go to any of its jobs.  They void no point unless the job has asked."""

    _has_asked = False
    _typed_bytes = 0

    def classify(self, descriptors: list[Descriptor]) -> list[Descriptor]:
        terminals = [entry for entry in descriptors if entry.kind == "tty"]
        for entry in terminals:
            if entry.key != terminals[0].key:
                raise refusal_of(entry, "a second terminal")
            if (pseudo_terminal_index(entry.target) or 0) > INDEX_LIMIT:
                raise refusal_of(entry, "a terminal whose number a host cannot give")
        return descriptors

    def describe(self, prepare: Prepare, move: Move) -> None:
        if self.home.relays.terminal is not None:
            self.placement.order.tty_index = self._index()
            prepare.add(RelayedTerminal(self._read_state()))

    def can_take_back(self, message: Message) -> bool:
        self._has_asked |= isinstance(message, InputWanted) and self._is_terminal(message.relay)
        return False

    def can_supply_again(self, message: Message) -> bool:
        if not isinstance(message, Data) or not self._is_terminal(message.relay):
            return False
        self._typed_bytes += len(message.data)
        return not self._has_asked and self._typed_bytes <= _TYPED_BYTES_MAX

    def prepare_restart(self) -> dict[int, list[int]]:
        if self._typed_bytes and (relay := self.home.relays.terminal) is not None:
            self.home.relays.handle(TerminalInputUnread(relay.number, self._typed_bytes))
        return {}

    def _is_terminal(self, number: int) -> bool:
        return (relay := self.home.relays.find(number)) is not None and relay.is_terminal
