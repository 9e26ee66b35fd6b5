"""The sections that carry CPU time.  Pure."""

from migrated.resources.cputime.times import NO_TIME, CpuUsage, Times
from migrated.wire.messages import BodyEnded, Captured, Dumped, Prepare, Section


class UsedTime(Section):
    """What each process has used, by PID at home; empty when CPU time is not carried."""

    carriers = (Prepare, Dumped, Captured)
    used: dict[int, CpuUsage] = {}


class TotalTime(Section):
    """The CPU time that the root and its children have used on all nodes together."""

    carriers = (BodyEnded,)
    used: Times = NO_TIME
