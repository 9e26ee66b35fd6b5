"""Finds the followed commands above a process, and the run that the process is a part of."""

import contextlib
import os
import time
from collections.abc import Callable, Container
from typing import Final, NamedTuple

from balancer.starts.lifetimes import Executable
from migrated.core.errors import ProcessGone
from migrated.probe.status import layout_of, stat_fields
from omdiscd.admin.process_facts import MAX_PARENTS
from omdiscd.core.command_tally import RunMember
from omdiscd.io.program_keys import program_label
from omdiscd.placement.busy_jobs import FORKED_WITHOUT_EXEC, executable_of
from omprotocol.proc_stat import ProcStat

WORKER_S: Final = 0.2
"""From this CPU time on, a fork without an exec is a run of its own, such as a pool's worker."""


class FollowedProcess(NamedTuple):
    """A process below the followed `commands`.  `uid` and `program` are those of the first process of its run.

    `is_young_fork`: it counts for its parent's run for now, but may become a worker.
    """

    commands: list[int]
    member: RunMember
    uid: int
    program: Executable
    is_young_fork: bool


class Lineage:
    """Reads each process only once, so make a new one for each moment.

    For `takes_children_along` see `PlacementService`.
    """

    def __init__(self, commands: Container[int], takes_children_along: Callable[[int, Executable], bool]) -> None:
        self._commands, self._takes_children_along = commands, takes_children_along
        self._read_at = time.monotonic()
        self._stats: dict[int, ProcStat] = {}
        self._programs: dict[int, tuple[int, Executable]] = {}

    def find(self, pid: int, cpu_s: float = WORKER_S) -> FollowedProcess | None:
        """None if the process is below no followed command, or has ended."""
        with contextlib.suppress(ProcessGone, OSError):
            line = [pid]
            while len(line) <= MAX_PARENTS and (parent := self._stat(line[-1]).ppid) > 1:
                line.append(parent)
            if commands := [one for one in line[1:] if one in self._commands]:
                line = line[: line.index(commands[0])]
                starters = [one for one in line if not self._stat(one).flags & FORKED_WITHOUT_EXEC] or line
                whole = next((one for one in starters if self._takes_children_along(*self._program(one))), 0)
                root = whole or (pid if cpu_s >= WORKER_S else starters[0])
                uid, program = self._program(root)
                image = program.path, layout_of(root), self._read_at
                member = RunMember(pid, self._stat(pid).start_ticks, root, program_label(root), *image)
                return FollowedProcess(commands, member, uid, program, not whole and root != pid)
        return None

    def _stat(self, pid: int) -> ProcStat:
        if pid not in self._stats:
            self._stats[pid] = stat_fields(pid)
        return self._stats[pid]

    def _program(self, pid: int) -> tuple[int, Executable]:
        if pid not in self._programs:
            self._programs[pid] = os.stat(f"/proc/{pid}").st_uid, executable_of(pid)
        return self._programs[pid]
