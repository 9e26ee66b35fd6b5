"""How many processors this process may use.  The daemon and the commands ask here, so that a lab can emulate more."""

import os
from typing import Final

EMULATED_VARIABLE: Final = "OPENMOSIX_EMULATED_CPUS"
SHARED_VARIABLE: Final = "OPENMOSIX_SHARED_CORES"
"""Set in virtual nodes.  They share the cores of one machine, so none has a better core to offer than another."""


def cpu_count() -> int:
    """Those of its affinity mask, unless the variable gives a number."""
    emulated = os.environ.get(EMULATED_VARIABLE, "")
    return (emulated.isdecimal() and int(emulated)) or len(os.sched_getaffinity(0))
