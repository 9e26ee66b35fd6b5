"""The rows of a process list: /proc combined with the daemon's data on where each process runs.

Command lines are untrusted text: they are truncated here and must be displayed as plain text only.
"""

import os
import pwd
import time
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass
from functools import lru_cache
from typing import Any

from omprotocol.errors import EXIT_NOT_FOUND, MosixError
from omprotocol.proc_stat import ProcStat

TICKS_PER_S = os.sysconf("SC_CLK_TCK")
PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
COMMAND_CHARACTERS = 300
KERNEL_THREAD = 0x00200000
FIRST_ORDINARY_UID = 1000
"""Debian's UID_MIN: accounts below it are the system's."""
SHORTEST_S = 0.5
"""Samples closer together than this repeat the previous CPU usage, because clock ticks are too coarse."""


@dataclass(frozen=True, slots=True)
class ProcessRow:
    """One process. `node` 0 is here; CPU is in per cent of one processor, times in seconds, sizes in bytes.

    `home` is the node that lists it, 0 for this one. For a guest, `guest` is its real home node and `home_pid` its PID
    there. `why_not` says why the requesting user may not control it, and is empty if they may. `waiting`: it is
    frozen because its host cannot be reached. For a process that is away, `repeat_s` is the work that the loss of its
    host would repeat; if that is null, `why_lost` and `why_lost_code` say why it would be lost. `jail_of`: for
    a guest and every other process in its jail, the guest's home node, and `home_uid` its uid there. `kept_in`: the
    directory of the files that a rollback has taken from it.
    """

    pid: int
    start: int
    uid: int
    user: str
    node: int
    nmigs: int
    lock: bool
    cantmove: str
    state: str
    nice: int
    cpu_percent: float
    rss_bytes: int
    time_s: float
    name: str
    command: str
    home: int = 0
    guest: int = 0
    why_not: str = ""
    home_pid: int = 0
    waiting: bool = False
    repeat_s: float | None = None
    why_lost: str = ""
    why_lost_code: str = ""
    jail_of: int = 0
    kept_in: str = ""
    home_uid: int = 0


class ProcessLook:
    """Samples /proc, keeping CPU times between samples to compute usage. Not thread-safe."""

    def __init__(self) -> None:
        self._before: dict[tuple[int, int], tuple[float, float]] = {}  # (pid, start) -> (CPU seconds, share of a CPU)
        self._sampled_at = 0.0

    def rows(self, places: Mapping[int, Mapping[str, Any]], pids: Iterable[int] | None = None) -> list[ProcessRow]:
        """The processes `pids`, or all, without kernel threads and the helpers of deputies. Blocks on /proc.

        `places` holds the daemon's data by PID.
        """
        now, uptime_s = time.monotonic(), time.clock_gettime(time.CLOCK_BOOTTIME)
        after: dict[tuple[int, int], tuple[float, float]] = {}
        found = []
        for pid in local_pids() if pids is None else pids:
            if "part_of" not in (place := places.get(pid, {})):
                try:
                    row = self._row(pid, place, now - self._sampled_at, uptime_s, after)
                except OSError, ValueError, IndexError:
                    continue  # it exited while being read
                if row is not None:
                    found.append(row)
        if now - self._sampled_at >= SHORTEST_S:
            self._before, self._sampled_at = after, now
        return sorted(found, key=lambda row: row.pid)

    def _row(
        self,
        pid: int,
        place: Mapping[str, Any],
        passed_s: float,
        uptime_s: float,
        after: dict[tuple[int, int], tuple[float, float]],
    ) -> ProcessRow | None:
        fields = ProcStat.read(pid)
        if fields.flags & KERNEL_THREAD:
            return None
        start, cpu_s, rss = fields.start_ticks, place.get("cpu_s"), place.get("rss_bytes")
        time_s = fields.cpu_ticks / TICKS_PER_S if cpu_s is None else float(cpu_s)
        before = self._before.get((pid, start))
        if before is None:
            used = time_s / max(uptime_s - start / TICKS_PER_S, 1.0)
        else:
            used = before[1] if passed_s < SHORTEST_S else (time_s - before[0]) / passed_s
        after[pid, start] = time_s, used
        uid = os.stat(f"/proc/{pid}").st_uid
        reasons = place.get("cantmove")
        return ProcessRow(
            pid=pid,
            start=start,
            uid=uid,
            user=_user_of(uid, place),
            node=int(place.get("where", 0)),
            nmigs=int(place.get("nmigs", 0)),
            lock=place.get("lock") is True,
            cantmove=", ".join(map(str, reasons))[:COMMAND_CHARACTERS] if isinstance(reasons, list) else "",
            state=fields.state,
            nice=fields.nice,
            cpu_percent=round(max(0.0, 100.0 * used), 1),
            rss_bytes=fields.rss * PAGE_BYTES if rss is None else int(rss),
            time_s=round(time_s, 2),
            name=fields.command,
            command=command_line(pid) or fields.command,
            guest=int(place.get("guest", 0)),
            home_pid=int(place.get("home_pid", 0)),
            waiting=place.get("waiting") is True,
            repeat_s=place.get("repeat_s"),
            why_lost=place.get("why_lost", ""),
            why_lost_code=place.get("why_lost_code", ""),
            jail_of=int(place.get("jail_of", 0)),
            home_uid=int(place.get("home_uid", 0)),
            kept_in=place.get("kept_in", ""),
        )


def _user_of(uid: int, place: Mapping[str, Any]) -> str:
    """A guest's user has the name that it has at home.  The helpers in its jail are root's."""
    if uid and "home_uid" in place:
        return str(place.get("home_user") or place["home_uid"])
    return user_name(uid)


def local_pids() -> frozenset[int]:
    """The PIDs of this node.  Take them before asking the daemon, which cannot say where a later process runs."""
    return frozenset(int(name) for name in os.listdir("/proc") if name.isdecimal())


def as_plain(row: ProcessRow) -> dict[str, Any]:
    """The row for JSON."""
    return asdict(row)


@lru_cache(maxsize=4096)
def user_name(uid: int) -> str:
    """Name of a user, the number where there is no name. May block on the name service."""
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)


def command_line(pid: int) -> str:
    """Arguments of a process joined by blanks, cut; empty when it has none. Raises OSError."""
    with open(f"/proc/{pid}/cmdline", "rb") as line:
        raw = line.read(4 * COMMAND_CHARACTERS)
    return raw.rstrip(b"\0").replace(b"\0", b" ").decode("utf-8", "replace")[:COMMAND_CHARACTERS]


def owner_of(pid: int) -> int:
    """Effective uid of a process. Raises MosixError `no-such-process`."""
    try:
        return os.stat(f"/proc/{pid}").st_uid
    except OSError:
        raise MosixError("no-such-process", f"Process {pid} has ended.", EXIT_NOT_FOUND) from None


def same_process(pid: int, start: int) -> None:
    """Raise MosixError `no-such-process` unless this PID still has the start time `start`."""
    try:
        if ProcStat.read(pid).start_ticks == start:
            return
    except OSError, ValueError, IndexError:
        pass
    raise MosixError("no-such-process", f"Process {pid} has ended.", EXIT_NOT_FOUND)
