"""How many processors this process may use.  The daemon and the commands ask here, so that a lab can emulate more."""

from __future__ import annotations

import os
from typing import Final

EMULATED_VARIABLE: Final = "OPENMOSIX_EMULATED_CPUS"


def cpu_count() -> int:
    """Those of its affinity mask, unless the variable gives a number."""
    emulated = os.environ.get(EMULATED_VARIABLE, "")
    return (emulated.isdecimal() and int(emulated)) or len(os.sched_getaffinity(0))
