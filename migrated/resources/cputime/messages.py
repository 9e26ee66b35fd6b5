"""The sections that carry CPU time.  Pure."""

from __future__ import annotations

from migrated.core.cpu_time import NO_TIME, CpuUsage, Times
from migrated.wire.messages import BodyEnded, Captured, Dumped, Prepare, Section


class UsedTime(Section):
    """What each process has used, by PID at home; empty when CPU time is not carried."""

    carriers = (Prepare, Dumped, Captured)
    used: dict[int, CpuUsage] = {}


class TotalTime(Section):
    """What the root has used in its whole life, with its children."""

    carriers = (BodyEnded,)
    used: Times = NO_TIME
