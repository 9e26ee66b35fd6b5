"""The terminal of a placed job.  Each job has its own on the host, which is relayed as for any guest."""

from __future__ import annotations

from migrated.probe.fds import Descriptor
from migrated.resources.interface.home_side import Move
from migrated.resources.interface.placer_side import PlacerSide, refusal_of
from migrated.resources.tty.home_side import HomeTerminal
from migrated.resources.tty.messages import RelayedTerminal
from migrated.wire.messages import Prepare


class PlacerTerminal(PlacerSide, HomeTerminal):
    def classify(self, descriptors: list[Descriptor]) -> list[Descriptor]:
        terminals = [entry for entry in descriptors if entry.kind == "tty"]
        for entry in terminals:
            if entry.key != terminals[0].key:
                raise refusal_of(entry, "a second terminal")
        return descriptors

    def describe(self, prepare: Prepare, move: Move) -> None:
        if self.home.relays.terminal is not None:
            self.placement.order.tty_index = self._index()
            prepare.add(RelayedTerminal(self._read_state()))
