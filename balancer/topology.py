"""How much work a node's processors do, if they are not all full cores.

The kernel gives processes the fast cores first, then the efficiency cores, and last the second hyperthreads.  A node's
speed is that of a fast core whose other thread is idle.  For example, eight processes on four cores with two threads
each do the work of five cores, so each runs at a *pace* of 0.625.
"""

import math
from typing import Annotated, Final

import msgspec

EFFICIENCY_CORE, SECOND_THREAD = 0.6, 0.25
"""What each adds, in fast cores.  These are typical values; the true ones depend on the program."""
_CORES_MAX: Final = 65535


class Topology(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The numbers of a node's cores.  All its further processors are second hyperthreads."""

    fast: Annotated[int, msgspec.Meta(ge=1, le=_CORES_MAX)]
    efficient: Annotated[int, msgspec.Meta(ge=0, le=_CORES_MAX)] = 0

    def fast_cpus(self, cpus: float) -> float:
        """How many processes run at full speed on a node with `cpus` processors, which may be a quota."""
        return min(cpus, self.fast)

    def pace(self, load: float, cpus: float) -> float:
        """The mean speed of the processors that `load` processes keep busy, as a part of a fast core's."""
        if load <= self.fast or cpus <= self.fast:
            return 1.0
        busy = min(load, cpus)
        efficient = min(busy - self.fast, self.efficient)
        return (self.fast + EFFICIENCY_CORE * efficient + SECOND_THREAD * (busy - self.fast - efficient)) / busy

    def scaled(self, factor: float) -> Topology:
        """A machine of the same kind, with `factor` times as many processors."""
        return Topology(min(math.ceil(self.fast * factor), _CORES_MAX), min(int(self.efficient * factor), _CORES_MAX))


ALL_FAST: Final = Topology(_CORES_MAX)
"""For a node whose cores have not been counted: every processor is taken for a fast core."""
