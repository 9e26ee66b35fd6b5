"""What this node has learned from earlier runs of a user's program: how long they live, and what they lose away.

The best guide is an earlier run with the same arguments, as when a project is built again. Otherwise the runs' median
is used. A run that left the node is known only to have lived at least so long, so that median is Kaplan and Meier's
for censored data. Beyond the longest run, a process is expected to live as long again. CPU times are on the standard
processor.

A program is an executable, together with its script if it is an interpreter. The history lasts until the daemon
restarts. A process may move at its first sample if an earlier run had the same arguments, if the runs in its process
group are alike, or if no run has ended within LONG_S.
"""

from collections import deque
from collections.abc import Iterable
from typing import NamedTuple

from omprotocol.bounded_dict import BoundedDict

MAX_PROGRAMS = 1024
MAX_COMMANDS = 8192
RUNS_KEPT = 16
ALIKE = 1.5  # runs are alike if the ratio of their quartiles is at most this
LONG_S = 2.0  # a program that has never ended sooner is expected to run long in a new process group too
LEFT_LATE_S = 0.3  # a run that left sooner says nothing about the length of its command
LOSS_KEEP = 0.75  # weight of the old estimate after each run
MEASURED_LOSS_S = 600.0  # for how long a loss measured away counts
STALLED_S = 600.0  # for how long a program is not sent to a node to which its move has stalled


class PastRun(NamedTuple):
    """The CPU time of one process until it ended or, if not `has_ended`, until it left. `group`: its process group."""

    cpu_s: float
    has_ended: bool
    group: int


class Forecast(NamedTuple):
    """What to expect of a process.

    `is_sure`: the runs behind `remaining_s` had the same arguments, were alike and in the same process group, or were
    all long. `loss`: the seconds that it would lose away per second of CPU time.
    """

    remaining_s: float
    is_sure: bool
    loss: float


class _Program:
    __slots__ = ("estimated_loss", "measured_loss", "measured_until", "runs", "stalled_until")

    def __init__(self) -> None:
        self.runs: deque[PastRun] = deque(maxlen=RUNS_KEPT)
        self.estimated_loss = 0.0
        self.measured_loss = 0.0
        self.measured_until = 0.0
        self.stalled_until: dict[int, float] = {}


def median_remaining_s(runs: Iterable[PastRun], cpu_s: float) -> float:
    """The median CPU time that is left to a process that has used `cpu_s`."""
    longer = sorted(run for run in runs if run.cpu_s > cpu_s)
    surviving, last_end_s = 1.0, cpu_s
    for passed, run in enumerate(longer):
        if run.has_ended:
            surviving *= 1 - 1 / (len(longer) - passed)
            if surviving <= 0.5 + 1e-9:
                return run.cpu_s - cpu_s
            last_end_s = run.cpu_s
    return max(2 * last_end_s, longer[-1].cpu_s if longer else 0.0) - cpu_s


class History:
    """The last runs of the most recently used programs, by `ProcessSample.program`."""

    def __init__(self) -> None:
        self._programs: BoundedDict[str, _Program] = BoundedDict(MAX_PROGRAMS)
        self._commands: BoundedDict[tuple[str, int], PastRun] = BoundedDict(MAX_COMMANDS)
        """The latest run of each command, by its program and `ProcessSample.arguments`."""

    def add(self, program: str, run: PastRun, estimated_loss: float | None, arguments: int = 0) -> None:
        """Record a run, with the loss away that its system calls suggest. That counts only for a whole run."""
        known = self._entry(program)
        if run.has_ended and estimated_loss is not None:
            keep = LOSS_KEEP if any(earlier.has_ended for earlier in known.runs) else 0.0
            known.estimated_loss = keep * known.estimated_loss + (1 - keep) * estimated_loss
        known.runs.append(run)
        if arguments:
            self._add_command((program, arguments), run)

    def measured(self, program: str, loss: float, now: float) -> None:
        """Record the loss that a process of this program really had away."""
        known = self._entry(program)
        known.measured_loss, known.measured_until = loss, now + MEASURED_LOSS_S

    def stalled(self, program: str, node: int, now: float) -> None:
        """Record that a move of this program to `node` was given up for lack of progress."""
        self._entry(program).stalled_until[node] = now + STALLED_S

    def stalled_on(self, program: str, now: float) -> frozenset[int]:
        """The nodes to which a move of this program has stalled lately."""
        until = known.stalled_until if (known := self._programs.get(program)) is not None else {}
        return frozenset([node for node in until if now < until[node]])

    def forecast(self, program: str, group: int, cpu_s: float, now: float, arguments: int = 0) -> Forecast | None:
        """What to expect of a process that has used `cpu_s`; None if no run has ended and no loss was measured."""
        known = self._programs.get(program)
        if known is None or not program:
            return None
        measured = known.measured_loss if now < known.measured_until else 0.0
        # Much shorter runs may have been all start-up.  The process's own calls then say more than theirs.
        is_comparable = any(run.has_ended and cpu_s < max(LONG_S, 2 * run.cpu_s) for run in known.runs)
        loss = max(measured, known.estimated_loss) if is_comparable else measured
        # Within one group, equal arguments mean workers that get their tasks in another way.
        same = self._commands.get((program, arguments))
        if same is not None and same.group != group and cpu_s < 2 * same.cpu_s:
            return Forecast(abs(same.cpu_s - cpu_s), True, loss)
        siblings = [run for run in known.runs if run.group == group]
        if ended_s := sorted(run.cpu_s for run in siblings if run.has_ended):
            short_s, long_s = ended_s[len(ended_s) // 4], ended_s[-1 - len(ended_s) // 4]
            return Forecast(median_remaining_s(siblings, cpu_s), long_s <= ALIKE * short_s or short_s >= LONG_S, loss)
        ended_s = [run.cpu_s for run in known.runs if run.has_ended]
        if not ended_s and not measured:
            return None
        return Forecast(median_remaining_s(known.runs, cpu_s), min(ended_s, default=0.0) >= LONG_S, loss)

    def _add_command(self, command: tuple[str, int], run: PastRun) -> None:
        if not run.has_ended:
            if command in self._commands or run.cpu_s < LEFT_LATE_S:
                return
            run = run._replace(cpu_s=2 * run.cpu_s)
        self._commands[command] = run

    def _entry(self, program: str) -> _Program:
        known = self._programs[program] = self._programs.get(program) or _Program()
        return known
