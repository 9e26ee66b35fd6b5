"""Moves the parts of a suite, and counts how much of them ran away from home."""

import contextlib
import random
import time
from collections.abc import Iterator

import msgspec

from omlab.node import Node
from omlab.process import NodeProcess
from omprotocol.errors import MosixError
from tests.corpus.runs import has_ended
from tests.support.clusters import ask

AWAY, TO_AND_FRO = WAYS = ("away", "to and fro")
_HOME = 0
_FRESH_S = 0.02
"""For so long the daemon is not asked again where a process is.  That is less than any move takes."""
_INTO_TEST_S = 0.01
"""The mean time from a turn to the order to move."""
_SILENT_S = 1.0
"""The mean time between moves of a part that waits for no turn."""


class Absence(msgspec.Struct):
    """`moves` were ordered and made, so recalls are not among them.  `tests` ran away, at least until a recall."""

    moves: int = 0
    tests: int = 0
    away_s: float = 0.0
    total_s: float = 0.0


class Mover:
    """Starts each part away, if it can move.  It then acts at a turn with the probability `chance`.

    AWAY sends a part that has been recalled away again, while it waits.  TO_AND_FRO moves it while its next test runs,
    and also while it is silent.  The methods block, and raise MosixError if a move hangs.
    """

    def __init__(self, home: Node, hosts: list[int], way: str, chance: float, seed: str) -> None:
        self._home, self._hosts = home, hosts
        self._way, self._chance, self._random = way, chance, random.Random(seed)
        self.absence = Absence()
        self._process: NodeProcess | None = None
        self._node, self._looked, self._due = _HOME, 0.0, 0.0
        self._was_away = False
        """Whether the process has been on a host since its last turn or result."""

    @contextlib.contextmanager
    def turn(self, process: NodeProcess) -> Iterator[None]:
        """The process waits, and the body of the `with` lets it go on."""
        is_first, is_chosen = process is not self._process, self._random.random() < self._chance
        if is_first:
            self._process, self._node = process, _HOME
        if is_first or (is_chosen and self._way == AWAY and self._node == _HOME):
            self._move(process)
        self._was_away = self._node != _HOME
        yield
        if is_chosen and not is_first and self._way == TO_AND_FRO:
            has_ended(process, self._random.expovariate(1 / _INTO_TEST_S))
            self._move(process)

    def look(self, process: NodeProcess, *, has_result: bool) -> None:
        """Note where the process is.  One that has ended counts as being where it was last seen."""
        if process is not self._process:
            return
        if (now := time.monotonic()) > self._looked + _FRESH_S:
            self._locate(process, now)
        self._was_away |= self._node != _HOME
        if has_result:
            self.absence.tests += self._was_away
            self._was_away = False
        if self._way == TO_AND_FRO and now > self._due:
            self._move(process)

    def _locate(self, process: NodeProcess, now: float) -> None:
        nodes = [job["node"] for job in ask(self._home, "away")["away"] if job["pid"] == process.pid]
        if nodes or not has_ended(process, 0):
            self._node = next((node for node in nodes if node in self._hosts), _HOME)
        self.absence.total_s += now - self._looked
        if self._node != _HOME:
            self.absence.away_s += now - self._looked
        self._looked = now

    def _move(self, process: NodeProcess) -> None:
        """The time of the move counts neither as at home nor as away."""
        began = time.monotonic()
        target = self._random.choice([node for node in (_HOME, _HOME, *self._hosts) if node != self._node])
        try:
            report = ask(self._home, "migrate", pid=process.pid, to=target)
            self._node = target
            self.absence.moves += "frozen_ms" in report
        except MosixError as error:  # the log has the reason for a refusal
            if error.code == "timeout":
                raise
        self._looked = time.monotonic()
        self._due = self._looked + self._random.expovariate(1 / max(_SILENT_S, 2 * (self._looked - began)))
