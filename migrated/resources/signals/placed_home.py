"""Signals that a placed job sends to processes at home.  They wait for the usual deputy, which sends them."""

from migrated.resources.interface.home import Session
from migrated.resources.interface.placed_home import PlacerSide
from migrated.resources.signals.home_side import HomeSignals
from migrated.wire.messages import Message


class PlacerSignals(PlacerSide, HomeSignals):
    def handle(self, message: Message, session: Session) -> None:
        self.placement.need_deputy()
        super().handle(message, session)
