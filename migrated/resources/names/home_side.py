"""Shows a body's name, command line and program in its deputy."""

import logging

from migrated.core.errors import ProcessGone
from migrated.deputy.cmdline import Names, show_names
from migrated.inplace.shown_program import RunningProgram, show_program
from migrated.probe.status import state_of
from migrated.resources.interface.home import Home, Session
from migrated.resources.interface.home_side import HomeSide
from migrated.resources.names.messages import NamesChanged, ProgramLasts
from migrated.wire.messages import Message
from omprotocol.errors import MosixError

_log = logging.getLogger(__name__)


class HomeNames(HomeSide):
    """Makes the deputies show the names of their bodies."""

    handles = (NamesChanged, ProgramLasts)

    def __init__(self, home: Home) -> None:
        super().__init__(home)
        self._wanted: dict[int, Names] = {}
        self._programs: dict[int, RunningProgram] = {}

    def handle(self, message: Message, session: Session) -> None:
        if isinstance(message, ProgramLasts):
            programs = self._programs | {message.pid: message.program}
            self._programs = {pid: programs[pid] for pid in programs.keys() & self.home.pids}
            return
        assert isinstance(message, NamesChanged)
        wanted = self._wanted | {message.pid: message.names.cut()}
        self._wanted = {pid: wanted[pid] for pid in wanted.keys() & self.home.pids}
        if self.home.is_away:
            self._show(message.pid)

    def resume(self) -> None:
        self._show()

    def poll(self) -> None:
        """Have one deputy follow to its body's program.  One that is stopped or is getting pages does so later."""
        if not self._programs or not self.home.is_away or self.home.is_filling_deputies:
            return
        for pid, deputy in self.home.all_deputies.items():
            if pid in self._programs and state_of(pid) != "T":
                try:
                    if show_program(deputy, self._programs.pop(pid), is_root=pid == self.home.pid):
                        if pid == self.home.pid:
                            self.home.renew_proxy_child()
                        return
                except ProcessGone:
                    continue  # its end is noticed elsewhere
                except (OSError, MosixError) as error:
                    _log.info("names.program_not_shown", extra={"pid": pid, "why": str(error)})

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
