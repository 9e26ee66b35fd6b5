"""Shows a body's name and command line in its deputy."""

from __future__ import annotations

import logging

from migrated.core.errors import ProcessGone
from migrated.deputy.cmdline import Names, show_names
from migrated.resources.interface.home import Home, Session
from migrated.resources.interface.home_side import HomeSide
from migrated.resources.names.messages import NamesChanged
from migrated.wire.messages import Message
from omprotocol.errors import MosixError

_log = logging.getLogger(__name__)


class HomeNames(HomeSide):
    """Makes the deputies show the names of their bodies."""

    handles = (NamesChanged,)

    def __init__(self, home: Home) -> None:
        super().__init__(home)
        self._wanted: dict[int, Names] = {}

    def handle(self, message: Message, session: Session) -> None:
        assert isinstance(message, NamesChanged)
        wanted = self._wanted | {message.pid: message.names.cut()}
        self._wanted = {pid: wanted[pid] for pid in wanted.keys() & self.home.pids}
        if self.home.is_away:
            self._show(message.pid)

    def resume(self) -> None:
        self._show()

    def _show(self, only: int = 0) -> None:
        """Write the names into the deputies, or `only` into one.  Blocks for a millisecond for each."""
        for pid, deputy in self.home.all_deputies.items():
            try:
                if pid in self._wanted and only in (0, pid):
                    show_names(deputy, self._wanted[pid])
            except ProcessGone:
                del self._wanted[pid]
            except (OSError, MosixError) as error:
                _log.warning("names.not_shown", extra={"pid": pid, "why": str(error)})
