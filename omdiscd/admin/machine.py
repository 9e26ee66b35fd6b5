"""Facts about this machine from /proc: processors, memory, run queue, speed. All reads are small and quick."""

import os
import re
from pathlib import Path

from omdiscd.core.admin import MAX_SPEED, STANDARD_SPEED
from omdiscd.core.admin_load import NodeLoad
from omprotocol.processor_count import cpu_count

STANDARD_BOGOMIPS = 1992.0
"""BogoMIPS of the standard processor, a 1 GHz Pentium III."""
_BOGOMIPS = re.compile(r"^bogomips\s*:\s*([0-9.]+)", re.MULTILINE | re.IGNORECASE)
_X86 = ("x86_64", "i386", "i486", "i586", "i686")


def measured_speed(proc: Path = Path("/proc")) -> int:
    """Speed of one processor in openMosix units (1-65535): from BogoMIPS on x86, else the standard speed."""
    if os.uname().machine not in _X86:
        return STANDARD_SPEED
    try:
        found = _BOGOMIPS.search((proc / "cpuinfo").read_text())
    except OSError:
        found = None
    if found is None:
        return STANDARD_SPEED
    return max(1, min(MAX_SPEED, round(float(found.group(1)) / STANDARD_BOGOMIPS * STANDARD_SPEED)))


class RunQueueLoad:
    """Load of the node from the kernel's run queue, through openMosix's filter."""

    def __init__(self, proc: Path = Path("/proc")) -> None:
        self._proc = proc
        self._filter = NodeLoad()

    def sample(self, speed: int) -> None:
        """Take one sample; once a second."""
        try:
            running = int((self._proc / "loadavg").read_text().split()[3].split("/")[0])
        except OSError, ValueError, IndexError:
            running = 1
        self._filter.sample(max(0, running - 1), self._paging_share(), cpu_count(), speed)

    @property
    def local(self) -> int:
        return self._filter.local

    @property
    def exported(self) -> int:
        return self._filter.exported

    @property
    def utilizability(self) -> int:
        return self._filter.utilizability

    def _paging_share(self) -> float:
        try:
            full = (self._proc / "pressure/memory").read_text().splitlines()[1]
            return float(full.split()[1].removeprefix("avg10=")) / 100.0
        except OSError, ValueError, IndexError:
            return 0.0
