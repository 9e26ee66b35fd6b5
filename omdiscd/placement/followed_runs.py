"""Picks out, in the catcher, the runs that descend from a process which is followed for `mostime`.

The daemon cannot do that: most runs have ended before it hears of them.
"""

import contextlib
import os
import time
from collections.abc import Callable
from typing import Final

import msgspec

from migrated.linux.procfs import status_field
from omdiscd.admin.process_facts import MAX_PARENTS
from omdiscd.io.program_keys import program_label
from omdiscd.placement.busy_jobs import executable_of
from omdiscd.placement.messages import FollowedStay
from omprotocol.bounded_dict import BoundedDict
from omprotocol.job_stays import JobStay
from omprotocol.reason import as_reason

_STARTING_MAX: Final = 1024


class FollowedRuns:
    """Nothing is read while `commands` is empty."""

    def __init__(self, report: Callable[[FollowedStay], None]) -> None:
        self._report = report
        self._admitted: dict[int, FollowedStay] = {}
        self._placed: dict[int, JobStay] = {}
        self._why_no_host: BoundedDict[int, str] = BoundedDict(_STARTING_MAX)
        self.commands: frozenset[int] = frozenset()
        self.rule_against: Callable[[int], str] = lambda _pid: ""
        """See `omdiscd.placement.candidates.rule_against`."""

    def starts_here(self, pid: int, why_no_host: Callable[[], str]) -> None:
        """Keep the reason of this moment: the stay is noted only after the exec, when the loads have changed."""
        if self.commands:
            self._why_no_host[pid] = why_no_host()

    def note(self, stay: JobStay) -> None:
        """Take a stay of the timeline, of which only the starts at home count."""
        if stay.how == "started" and stay.ended is None and (start := self._start_of(stay.pid, 0, stay.began)):
            with contextlib.suppress(OSError):  # it has ended
                start.why = as_reason(self.rule_against(stay.pid)).to_wire()
            start.why_no_host = as_reason(self._why_no_host.pop(stay.pid, "")).to_wire()
            self._report(start)

    def admitted(self, pid: int, node: int) -> None:
        """Look at a process while it waits for its host.  Once it is placed, it may end at any moment."""
        if start := self._start_of(pid, node, time.monotonic()):
            self._admitted[pid] = start

    def placed(self, pid: int) -> None:
        """Its program has been started there."""
        if start := self._admitted.pop(pid, None):
            self._placed[pid] = start.stay
            self._report(start)

    def left_host(self, pid: int, cpu_s: float | None = None) -> None:
        """It has ended there after using `cpu_s`, has come home, or was not placed after all."""
        self._admitted.pop(pid, None)
        if stay := self._placed.pop(pid, None):
            self._report(FollowedStay(msgspec.structs.replace(stay, ended=time.monotonic(), cpu_s=cpu_s)))

    def _start_of(self, pid: int, node: int, began: float) -> FollowedStay | None:
        if self.commands and (commands := self._commands_above(pid)):
            with contextlib.suppress(OSError):  # it has ended
                uid = os.stat(f"/proc/{pid}").st_uid
                stay = JobStay(pid, began, "placed" if node else "started", node, uid, program_label(pid))
                return FollowedStay(stay, commands, executable_of(pid))
        return None

    def _commands_above(self, pid: int) -> list[int]:
        """`stat` is not read, because that waits for a process that is in an exec."""
        found = []
        with contextlib.suppress(OSError):  # an ancestor has ended
            for _ in range(MAX_PARENTS):
                if (pid := int(status_field(pid, "PPid"))) <= 1:
                    break
                if pid in self.commands:
                    found.append(pid)
        return found
