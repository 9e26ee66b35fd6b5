"""What `mostime` says of the loss of a host: which of its command's jobs wait, and where a rollback has kept files."""

import contextlib
import os
import time

from moscmd.process_places import Places, ask_places
from omprotocol.proc_stat import ProcStat
from omprotocol.recovery_notices import kept_files_notice

LOOK_S = 10.0


class WaitWatch:
    """Watches for descendants that wait and are not recovered."""

    def __init__(self) -> None:
        self._told: set[int] = set()
        self._look_at = time.monotonic() + LOOK_S

    def news(self) -> list[str]:
        """One notice for each that has begun to wait.  It asks the daemon at most every LOOK_S."""
        if time.monotonic() < self._look_at:
            return []
        self._look_at = time.monotonic() + LOOK_S
        told, self._told = self._told, _stuck(places := ask_places())
        return [places.waiting_notice(pid) for pid in sorted(self._told - told)]


def notes_on_kept_files(since_s: float) -> list[str]:
    """One for each rollback of this user's jobs since that Unix time."""
    kept = (one for one in ask_places().kept_files if one.made_s >= int(since_s))
    return [kept_files_notice(one.pid, one.path) for one in kept]


def _stuck(places: Places) -> set[int]:
    return {pid for pid, place in places.by_pid.items() if place.is_waiting and place.why_lost and _is_ours(pid)}


def _is_ours(pid: int) -> bool:
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it has ended
        while pid and pid != os.getpid():
            pid = ProcStat.read(pid).ppid
    return pid == os.getpid()
