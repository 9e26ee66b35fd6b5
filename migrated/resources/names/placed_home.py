"""The names of a placed job.  A held process shows those of its first program; the usual deputy follows the body."""

import contextlib

from migrated.core.errors import ProcessGone
from migrated.deputy.cmdline import read_names
from migrated.inplace.shown_program import read_running_program
from migrated.resources.interface.home import Session
from migrated.resources.interface.placed_home import PlacerSide
from migrated.resources.names.home_side import HomeNames
from migrated.resources.names.messages import NamesChanged, ProgramLasts
from migrated.wire.messages import Message


class PlacerNames(PlacerSide, HomeNames):
    """Keeps the latest names until there is a deputy, and has the job's later messages wait for one if they are new."""

    def handle(self, message: Message, session: Session) -> None:
        with contextlib.suppress(ProcessGone, OSError):
            if not self.home.deputies and self._is_new(message):
                self.placement.await_deputy()
        super().handle(message, session)

    def _is_new(self, message: Message) -> bool:
        if isinstance(message, ProgramLasts):
            return message.program.path != read_running_program(self.home.pid).path
        assert isinstance(message, NamesChanged)
        return message.names != read_names(self.home.pid)
