"""Learns how much memory the runs of each placed program need, from the runs that stay at home.

A program is known by the path of its ELF file, since its node is chosen before a script's name can be read.

The reservations of home's jobs on a host must fit into what that host had free without them. A job that grows beyond
that is sent home by the host.
"""

from collections import deque
from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

UNKNOWN_BYTES: Final = 256 << 20
"""What a run counts at least, until some runs of its program have been seen to their end."""
_KNOWN_AFTER, _WINDOW = 4, 32  # runs
_MARGIN: Final = 1.25
"""Samples miss the peak, and runs differ."""
_STEP_BYTES: Final = 16 << 20


class RunSize(NamedTuple):
    """A process's resident memory, and the programs for which it counts: its own and its parent's."""

    paths: tuple[str, ...]
    rss_bytes: float


class MemoryNeeds:
    """The peaks of the latest runs of each program."""

    def __init__(self) -> None:
        self._running: dict[int, RunSize] = {}
        self._ended: dict[str, deque[float]] = {}

    def paths_of(self, pid: int) -> tuple[str, ...] | None:
        """Those with which a process was last observed, if it was."""
        return run.paths if (run := self._running.get(pid)) is not None else None

    def observe(self, runs: Mapping[int, RunSize], programs: Collection[str]) -> None:
        """Take the busy processes at home by PID.  One that is missing has ended.  Only `programs` are remembered."""
        for pid, run in self._running.items():
            for path in run.paths if pid not in runs else ():
                self._ended.setdefault(path, deque(maxlen=_WINDOW)).append(run.rss_bytes)
        self._running = {
            pid: run._replace(rss_bytes=max(run.rss_bytes, self._running.get(pid, run).rss_bytes))
            for pid, run in runs.items()
        }
        self._ended = {path: peaks for path, peaks in self._ended.items() if path in programs}

    def need_bytes(self, path: str) -> int:
        """What to reserve for the next run."""
        ended = self._ended.get(path, ())
        peak = max((*ended, *(run.rss_bytes for run in self._running.values() if path in run.paths)), default=0.0)
        need = (int(_MARGIN * peak) // _STEP_BYTES + 1) * _STEP_BYTES
        return need if len(ended) >= _KNOWN_AFTER else max(need, UNKNOWN_BYTES)
