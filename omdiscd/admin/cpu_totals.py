"""The CPU time of this node's processes over all nodes, for the process lists.

The kernel at home counts the time at home, also in a deputy, and the present host reports the time there.  This module
keeps the rest, the time on earlier hosts.  It is stored in `cpu_times.json` in the state directory, which is valid for
one boot.
"""

import contextlib
import logging
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import msgspec

from migrated.probe.status import boot_id
from omprotocol.atomic_file import replace_file
from omprotocol.bounded_dict import BoundedDict
from omprotocol.proc_stat import ProcStat

log = logging.getLogger(__name__)
_PROCESSES_MAX: Final = 4096
_TICKS_PER_S: Final = os.sysconf("SC_CLK_TCK")


class _StoredTimes(msgspec.Struct):
    boot_id: str
    earlier: dict[int, tuple[int, float]]


class CpuTotals:
    """The methods read /proc or a small file, and ignore a process that has ended."""

    def __init__(self, state_dir: Path) -> None:
        self._path = state_dir / "cpu_times.json"
        self._is_stored = True
        self._earlier: BoundedDict[int, tuple[int, float]] = BoundedDict(_PROCESSES_MAX)
        """By PID: its start time in ticks, and its seconds on earlier hosts."""
        try:
            stored = msgspec.json.decode(self._path.read_bytes(), type=_StoredTimes)
        except FileNotFoundError:
            return
        except (OSError, msgspec.MsgspecError, ValueError) as error:
            log.warning("admin.cpu_times_unreadable", extra={"path": str(self._path), "error": str(error)})
            return
        for pid, entry in stored.earlier.items() if stored.boot_id == boot_id() else ():
            self._earlier[pid] = entry

    def store(self) -> None:
        """Store what has been added since the last call.  A failure is logged."""
        if self._is_stored:
            return
        self._is_stored = True
        try:
            replace_file(self._path, msgspec.json.encode(_StoredTimes(boot_id(), dict(self._earlier))), sync=False)
        except OSError as error:
            log.warning("admin.cpu_times_not_stored", extra={"path": str(self._path), "error": error.strerror})

    def add(self, used_s: Mapping[int, float]) -> None:
        """These processes have left a host, on which they have used so much."""
        for pid, more_s in used_s.items():
            with contextlib.suppress(OSError):
                start = ProcStat.read(pid).start_ticks
                self._earlier[pid] = start, self._earlier_s(pid, start) + more_s
                self._is_stored = False

    def total_s(self, pid: int, on_host_s: float | None) -> float | None:
        """None if the kernel at home has counted it all.  `on_host_s`: the time on its present host, if any."""
        if on_host_s is not None or pid in self._earlier:
            with contextlib.suppress(OSError):
                stat = ProcStat.read(pid)
                away_s = self._earlier_s(pid, stat.start_ticks) + (on_host_s or 0.0)
                return round(stat.cpu_ticks / _TICKS_PER_S + away_s, 2)
        return None

    def _earlier_s(self, pid: int, start: int) -> float:
        known_start, used_s = self._earlier.get(pid, (0, 0.0))
        return used_s if known_start == start else 0.0
