"""Passes on to placed jobs what renice, taskset or prlimit have set on their deputies."""

from __future__ import annotations

import os

from migrated.catch.description import ProgramStart
from migrated.core.x86 import WORD
from migrated.deputy.renice import SettingsWatch
from migrated.probe.sched_attributes import SchedulerSettings
from migrated.wire.message_link import MessageLink
from migrated.wire.messages import LeaseGranted


class JobSettings(SettingsWatch):
    """The jobs of one host."""

    def __init__(self) -> None:
        self._links: dict[int, MessageLink] = {}
        self._processors = sorted(os.sched_getaffinity(0))  # a process that is bound to fewer is not placed
        super().__init__(self._links.keys)

    def add(self, program: ProgramStart, link: MessageLink) -> None:
        """Watch a job that has been sent Go."""
        limits = {number: (soft & WORD, hard & WORD) for number, (soft, hard) in enumerate(program.rlimits)}
        self._known[program.pid] = SchedulerSettings(program.nice, {program.pid: self._processors}, limits)
        self._links[program.pid] = link

    def remove(self, pid: int) -> None:
        """The job has ended or runs at home."""
        self._links.pop(pid, None)

    def send_changes(self) -> None:
        """Send each job its changes since the last call."""
        for pid, changes in self.changes().items():
            if changes != SchedulerSettings():
                self._links[pid].post(LeaseGranted(0, {pid: changes}))
