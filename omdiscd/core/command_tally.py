"""Adds up, by program, where the descendants of one command have run, and why some stayed at home or came back.  Pure.

A *run* is one execution of a program.  The children of a program that can be placed belong to its run, because they
go wherever it goes.  Node 0 is home.
"""

import math
import re
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final, Literal, NamedTuple

import msgspec

from omprotocol.reason import UNKNOWN, Reason, as_utf8

PROGRAMS_MAX, CAUSES_MAX, PROCESSES_MAX = 256, 16, 4096
OTHERS: Final = "(others)"
"""Stands for the programs that do not fit, and for those of other users.  It has no causes."""
UNREPORTED_S: Final = 2.5
"""The mean age of the last report of a moved process's CPU time."""
LONG_RUN_S: Final = 2.0
"""Below this CPU time, why a run was not placed says more than why it was not moved."""
_NOT_RECORDED: Final = Reason(
    "the cause was not recorded, as after the loss of its host", advice="mosctl report lists the losses."
)
_NUMBER: Final = re.compile(r"[\d.]+")
_Outcome = Literal["stayed", "came home"]


class CauseCount(msgspec.Struct):
    """So many `runs` have stayed at home or come home for one cause.  The numbers in `why` are those of the latest.

    `code` is "home-had-room" if more runs at once would have made them leave. `home_cpu_s`: the CPU time that was
    measured for them at home.
    """

    what: _Outcome
    why: str
    advice: str
    runs: int = 0
    code: str = UNKNOWN
    home_cpu_s: float = 0.0


class ProgramUse(msgspec.Struct):
    """The runs of one program. `runs_away` of them have been on another node. `may_have_more`: some were so short that
    others have probably been missed.

    `cpu_s`: the CPU time that was measured, by node; 0 is home. `unmeasured`: by node, a weight for the program's share
    of the CPU time that was used after the last measurements. `has_slow_queue`: a run was a pool's worker that took
    its tasks on another node without the fast queue of `mosrun --wide`.
    """

    program: str
    runs: int = 0
    runs_away: int = 0
    may_have_more: bool = False
    cpu_s: dict[int, float] = {}
    unmeasured: dict[int, float] = {}
    causes: list[CauseCount] = []
    has_slow_queue: bool = False


class RunMember(NamedTuple):
    """A process, and the run that it is a part of.  `root`: the PID of the run's first process.

    `file` and `layout` are that process's ELF file and `layout_of`.  Unlike its name, they change only with an exec.
    """

    pid: int
    start_ticks: int
    root: int
    program: str
    file: str = ""
    layout: tuple[int, ...] = ()
    seen_at: float = 0.0


@dataclass
class _Program:
    use: ProgramUse
    causes: dict[str, CauseCount] = field(default_factory=dict)
    seen_once: int = 0
    """The runs that are known from a single sample alone."""


@dataclass
class _Run:
    program: _Program
    root: int
    sightings: int = 0
    was_caught: bool = False
    was_away: bool = False
    cause: CauseCount | None = None
    votes: Counter[str] = field(default_factory=Counter)
    file: str = ""
    layout: tuple[int, ...] = ()
    """Empty until the first sample at home."""
    first_seen_at: float = 0.0
    home_cpu_s: float = 0.0

    def count_for(self, cause: CauseCount | None) -> None:
        """Move the run and its CPU time from its present cause to this one."""
        for one, sign in (self.cause, -1), (cause, 1):
            if one is not None:
                one.runs += sign
                one.home_cpu_s = max(0.0, one.home_cpu_s + sign * self.home_cpu_s)
        self.cause = cause

    def includes(self, member: RunMember) -> bool:
        """Whether the run's first process still runs the same program, though perhaps under another name."""
        has_same_image = bool(self.file) and self.file == member.file and self.layout in ((), member.layout)
        return self.root == member.root and (has_same_image or self.program.use.program in (member.program, OTHERS))


@dataclass
class _Process:
    """`start_ticks` is 0 while only the catcher has seen it.  `node`: where it was moved.  The times are samples."""

    run: _Run
    start_ticks: int = 0
    node: int = 0
    cpu_s: float | None = None
    away_cpu_s: float = 0.0
    is_placed: bool = False
    has_left_host: bool = False
    """It was placed, and has not ended there."""
    along: list[_Process] = field(default_factory=list)
    """The busy descendants that were moved with it."""

    def shares(self) -> list[tuple[_Process, float]]:
        """A host reports the CPU time of a whole tree.  Each member gets the share that it had at home."""
        tree = [self, *self.along]
        total_s = sum(one.cpu_s or 0.0 for one in tree)
        return [(one, one.cpu_s / total_s) for one in tree if one.cpu_s] or [(self, 1.0)]


class CommandTally:
    """A method that takes a PID does nothing if it is unknown."""

    def __init__(self) -> None:
        self._programs: dict[str, _Program] = {}
        self._processes: dict[int, _Process] = {}

    def knows(self, pid: int) -> bool:
        """Whether the process has been seen."""
        return pid in self._processes

    def result(self) -> list[ProgramUse]:
        """The totals so far."""
        return [
            msgspec.structs.replace(
                one.use, may_have_more=one.seen_once > 0, causes=[cause for cause in one.causes.values() if cause.runs]
            )
            for one in self._programs.values()
        ]

    def started(self, pid: int, program: str, node: int, why: Reason, file: str = "", at: float = math.inf) -> None:
        """The catcher has seen a run of the ELF `file` begin on `node`.  `why`: the reason if that is home.

        A sample may have shown the run already, and under another name if the sample is later than `at`.
        """
        known = self._processes.get(pid)
        if known is not None and known.has_left_host and known.run.cause is None and not node:
            known.has_left_host = known.run.was_away = False  # its host could not start it after all
            known.run.program.use.runs_away -= 1
        elif (
            known is None
            or known.run.was_caught
            or (known.run.first_seen_at < at and known.run.program is not self._program(program))
        ):
            known = self._keep(pid, _Process(self._new_run(program, pid)))
        known.run.was_caught, known.run.file = True, file
        self._sight(known.run, 2)
        if node:
            known.is_placed = True
            self._leave(known.run)
        elif not known.run.was_away:
            known.run.votes.clear()
            self._blame(known.run, "stayed", why)

    def left_host(self, pid: int, node: int, cpu_s: float | None, length_s: float) -> None:
        """A placed run has been on `node` for `length_s`.  Its `cpu_s` is known only if it has ended there."""
        if (known := self._processes.get(pid)) is not None:
            known.is_placed, known.has_left_host = False, cpu_s is None
            if cpu_s is None:
                _add(known.run.program.use.unmeasured, node, length_s)
            else:
                _add(known.run.program.use.cpu_s, node, cpu_s)

    def sampled(self, member: RunMember, cpu_s: float, why: Reason, *, is_lasting: bool) -> None:
        """A busy process has used `cpu_s` at home so far.

        `why` it stays may be empty.  Unless it `is_lasting`, it counts only if nothing else is known of the run.
        Of several lasting reasons, the one that is given most often counts.
        """
        process = self._process(member)
        run, use = process.run, process.run.program.use
        if process.cpu_s is None:
            _add(use.unmeasured, 0, 1.0)
        _add(use.cpu_s, 0, more_s := max(0.0, cpu_s - (process.cpu_s or 0.0)))
        run.home_cpu_s += more_s
        if run.cause is not None:
            run.cause.home_cpu_s += more_s
        process.cpu_s = cpu_s
        self._sight(run, 1)
        is_lasting &= not run.was_caught or cpu_s >= LONG_RUN_S
        if process.node and run.cause is None:
            self._blame(run, "came home", _NOT_RECORDED)
        elif why and not run.was_away and (is_lasting or run.cause is None):
            key = _key("stayed", why)
            run.votes[key] += is_lasting
            if run.votes[key] == max(run.votes.values()):
                self._blame(run, "stayed", why)

    def sampled_away(self, pid: int, node: int, cpu_s: float) -> None:
        """A moved process has used `cpu_s` on `node` since it arrived there."""
        if (known := self._processes.get(pid)) is not None and known.node == node and cpu_s > known.away_cpu_s:
            for one, share in known.shares():
                _add(one.run.program.use.cpu_s, node, share * (cpu_s - known.away_cpu_s))
            self._keep(pid, known).away_cpu_s = cpu_s

    def used_slow_queue(self, pid: int) -> None:
        """A moved process has taken tasks without the fast queue."""
        if (known := self._processes.get(pid)) is not None:
            known.run.program.use.has_slow_queue = True

    def moved(self, member: RunMember | int, node: int, descendants: Iterable[int] = ()) -> None:
        """A process has been moved to another node.  If it has ended since, `member` is only its PID."""
        if (process := self._processes.get(member) if isinstance(member, int) else self._process(member)) is None:
            return
        process.along = [self._processes[pid] for pid in descendants if pid in self._processes]
        for one, share in process.shares():
            _add(one.run.program.use.unmeasured, node, share * UNREPORTED_S)
        for one in process, *process.along:
            one.node, one.away_cpu_s = node, 0.0
            self._sight(one.run, 2)
            self._leave(one.run)

    def came_home(self, pid: int, why: Reason, *, is_guess: bool = False) -> None:
        """A process is at home again.  A guess does not replace a cause that is known."""
        root = self._processes.get(pid)
        for known in () if root is None else (root, *root.along):
            known.node, known.run.layout = 0, ()
            is_known = known.run.cause is not None and known.run.cause.why != _NOT_RECORDED
            if known.run.was_away and not (is_guess and is_known):
                self._blame(known.run, "came home", why)

    def _program(self, name: str) -> _Program:
        name = name if name in self._programs or len(self._programs) < PROGRAMS_MAX else OTHERS
        if name not in self._programs:
            self._programs[name] = _Program(ProgramUse(name))
        return self._programs[name]

    def _new_run(self, name: str, root: int) -> _Run:
        program = self._program(name)
        program.use.runs += 1
        return _Run(program, root)

    def _process(self, member: RunMember) -> _Process:
        known, root = self._processes.get(member.pid), self._processes.get(member.root)
        if known is not None and known.start_ticks not in (0, member.start_ticks):  # the PID has been used again
            known, root = None, None if root is known else root
        # The name of a process that is still counted as away is not compared: a restore garbles it for a moment.
        if root is not None and (root.node or root.run.includes(member)):
            run = root.run
        else:
            run = self._new_run(member.program, member.root)
            run.first_seen_at = member.seen_at
            self._keep(member.root, root or _Process(run)).run = run
        run.file, run.layout = member.file, member.layout
        known = self._keep(member.pid, known or _Process(run))
        known.run, known.start_ticks = run, member.start_ticks
        return known

    def _keep(self, pid: int, process: _Process) -> _Process:
        """Make it the newest entry.  If the table is full, the oldest entry that is not placed makes room."""
        self._processes.pop(pid, None)
        if len(self._processes) >= PROCESSES_MAX:
            oldest = next(iter(self._processes))
            del self._processes[next((one for one, known in self._processes.items() if not known.is_placed), oldest)]
        self._processes[pid] = process
        return process

    def _sight(self, run: _Run, times: int) -> None:
        run.program.seen_once += (run.sightings + times == 1) - (run.sightings == 1)
        run.sightings += times

    def _leave(self, run: _Run) -> None:
        if not run.was_away:
            run.was_away = True
            run.program.use.runs_away += 1
            run.count_for(None)

    def _blame(self, run: _Run, what: _Outcome, why: Reason) -> None:
        causes, key = run.program.causes, _key(what, why)
        if run.program.use.program == OTHERS or (key not in causes and len(causes) >= CAUSES_MAX):
            return
        run.count_for(cause := causes.setdefault(key, CauseCount(what, "", "")))
        cause.why, cause.advice, cause.code = as_utf8(why.sentence), as_utf8(why.advice), why.code


def _key(what: _Outcome, why: Reason) -> str:
    """Reasons that differ only in PIDs, times or the numbers of files are one cause."""
    return what + _NUMBER.sub("", why.sentence)


def _add(totals: dict[int, float], node: int, more: float) -> None:
    totals[node] = totals.get(node, 0.0) + more
