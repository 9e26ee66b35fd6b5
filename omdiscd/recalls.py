"""Why processes of this node were recalled, and for how long the balancer leaves them at home."""

from __future__ import annotations

from typing import Annotated, NamedTuple

import msgspec

REST_S = 60.0
"""The time at home after the first recall; it doubles with each further one."""
SEMAPHORE_REST_S = 1.0
"""The same if the process came home to open a semaphore, with which it can then move."""
LONGEST_REST_S = 3600.0
REMEMBERED = 4096


class RecallOrder(msgspec.Struct, frozen=True):
    """A home shim's `recall` argument to `migrate`: the reason, and the PID in the tree that caused it."""

    why: Annotated[str, msgspec.Meta(max_length=1000)]
    pid: int


class _Recall(NamedTuple):
    why: str
    at: float
    rest_s: float


class Recalls:
    """The last recall of each process, by PID and start time. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._last: dict[tuple[int, int], _Recall] = {}

    def note(self, pid: int, start_ticks: int, why: str, now: float) -> None:
        """Record that the process was brought home, and why."""
        before = self._last.pop((pid, start_ticks), None)
        least_s = SEMAPHORE_REST_S if "/dev/shm/sem." in why else REST_S
        rest_s = least_s if before is None else min(max(least_s, 2 * before.rest_s), LONGEST_REST_S)
        self._last[pid, start_ticks] = _Recall(why, now, rest_s)
        if len(self._last) > REMEMBERED:
            del self._last[next(iter(self._last))]

    def rest(self, pid: int, start_ticks: int, now: float) -> str:
        """Why the balancer may not move the process yet; empty when it may."""
        last = self._last.get((pid, start_ticks))
        if last is None or now >= last.at + last.rest_s:
            return ""
        return f"it was brought home and stays for {last.at + last.rest_s - now:.0f} s more"

    def history(self, pid: int, start_ticks: int, now: float) -> list[str]:
        """A sentence about its last recall, if there was one."""
        last = self._last.get((pid, start_ticks))
        return [] if last is None else [f"It was brought home {now - last.at:.0f} s ago because {last.why}."]
