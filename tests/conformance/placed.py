"""The way "placed": the program of a row starts on another node, and nobody asks for a move.

Nobody has asked for such a start either, so a refused call is a failure here.
"""

from typing import Any

from tests.conformance.conversation import Run
from tests.conformance.protocol import AWAY, HOME_DIRECTORY, NOT_PLACED, RECALLED, Verdict
from tests.conformance.rows import PYTHON, Row, command_of
from tests.support.placed_lab import PlacedLab

_PROGRAMS = f"{HOME_DIRECTORY}/programs"
_PLACES = {"placed": AWAY, "came home": RECALLED, "stayed": NOT_PLACED}


def run_placed(lab: PlacedLab, row: Row) -> Verdict:
    """Run a row.  Blocks."""
    return _PlacedRow(lab, row).verdict()


class _PlacedRow(Run):
    def __init__(self, lab: PlacedLab, row: Row) -> None:
        super().__init__(lab.cluster, row, "never moved")
        self._lab = lab
        self._pid_file = f"{self.directory}.pid".replace(HOME_DIRECTORY, "/tmp")

    @property
    def command(self) -> list[str]:
        """The leader of a terminal's session is never placed, so there a shell is put in front."""
        program = command_of(self.row.group, self.row.name, _PROGRAMS)
        command = [PYTHON, "-IS", f"{_PROGRAMS}/start_placed.py", "2", self._pid_file, *program]
        has_shell = {"shell", "terminal"} & set(self.row.options) and "leader" not in self.row.options
        return ["bash", "-c", f"{' '.join(command)}; exit $?"] if has_shell else command

    def verdict(self) -> Verdict:
        """Its `place` says where the program has run, and its `text` why."""
        verdict = super().verdict()
        self._lab.wait_until_placing()  # so the reports of this start have reached the daemon
        place, why = self._place()
        if verdict.result != "pass":
            return Verdict("fail", verdict.text, place=place)
        return Verdict("pass", why, place=place)

    def _execute(self, command: str) -> None:
        if not command.startswith("migrate "):
            super()._execute(command)

    def _place(self) -> tuple[str, str]:
        def last_start() -> dict[str, Any]:
            pid = int(self.home.path_of(self._pid_file).read_text())
            return [start for start in self._lab.ask("balancing.decisions")["starts"] if start["pid"] == pid][-1]

        try:
            start = self.home.wait_for(last_start, "the record of the start", 2.0)
        except TimeoutError:
            return NOT_PLACED, "the catcher has not seen it"
        return _PLACES[start["what"]], "" if start["what"] == "placed" else start["why"]
