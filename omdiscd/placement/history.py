"""The latest starts on other nodes, for `mosctl explain` and `mosctl decisions`."""

import contextlib
import os
from collections import deque
from collections.abc import Callable
from typing import Final

import msgspec

from balancer.reasons import DOCTOR
from balancer.starts.lifetimes import Lifetimes
from migrated.core.reasons.placing import NotPlaced
from omdiscd.admin import process_facts
from omdiscd.balancing.sampling.sampler import uptime_s
from omdiscd.placement.busy_jobs import executable_of
from omdiscd.placement.messages import StartEvent
from omprotocol.errors import MosixError
from omprotocol.reason import as_utf8

LISTED: Final = 64
REMEMBERED: Final = 1024
_TICKS: Final = os.sysconf("SC_CLK_TCK")


class StartHistory:
    """Times are monotonic seconds."""

    def __init__(self, lifetimes: Lifetimes) -> None:
        self._lifetimes = lifetimes
        self._events: deque[StartEvent] = deque(maxlen=REMEMBERED)
        self._placed = 0
        self._failed_links: dict[int, dict[int, str]] = {}
        """By user and node, why the last attempt to open a link has failed."""

    def note_link(self, uid: int, node: int, why_failed: str) -> None:
        """Take the result of opening a link.  `why_failed` is empty if it is open."""
        failed = self._failed_links.setdefault(uid, {})
        failed.pop(node, None)
        if why_failed:
            failed[node] = why_failed.rstrip(".")

    def add(self, event: StartEvent) -> StartEvent:
        """Remember an event, and return it completed: the catcher knows that there is no link, but not why."""
        if event.code == NotPlaced.START_NO_LINK.code and (failed := self._failed_links.get(event.uid)):
            event = msgspec.structs.replace(event, why=next(reversed(failed.values())), advice=DOCTOR)
        self._events.append(event)
        self._placed += event.what == "placed"
        return event

    def plain(self, may_see: Callable[[int], bool]) -> dict[str, object]:
        """The fields for the result of `balancing.decisions`, with the starts of the users that `may_see` accepts."""
        starts = [
            {"at": one.at, "pid": one.pid, "node": one.node, "what": one.what}
            | {"program": as_utf8(one.path), "why": as_utf8(_why(one))}
            for one in [one for one in self._events if may_see(one.uid)][-LISTED:]
        ]
        return {"starts": starts, "placed": self._placed}

    def explain(self, pid: int, why_off: str, now: float) -> list[str]:
        """A sentence on where the process's program was started, and why.  `why_off`: why none is placed now."""
        with contextlib.suppress(MosixError, OSError):  # it has ended
            stat = process_facts.read_stat(pid)
            age_s = uptime_s() - stat.identity.start_ticks / _TICKS
            event = next((one for one in reversed(self._events) if one.pid == pid and now - one.at <= age_s + 1), None)
            return [_sentence(event, now) if event else self._prospect(pid, why_off, now)]
        return []

    def _prospect(self, pid: int, why_off: str, now: float) -> str:
        if why_off:
            return f"No program is started on another node: {why_off}."
        program = executable_of(pid)
        if rest := self._lifetimes.rest_of(process_facts.owner(pid), program, now):
            return f"Its program starts at home for {rest.until - now:.0f} s more: {rest.why}."
        if program.learned_as in self._lifetimes.programs:
            return "Its program is started on another node whenever this one has no free processor."
        return "Its program is started on other nodes once several of its runs have competed for this node."


def _why(event: StartEvent) -> str:
    if event.what == "placed" and event.program.is_worker:
        return "its pool has more workers than home had free processors"
    if event.what == "placed":
        return "mosrun asked for that node" if event.is_ordered else "home had no free processor"
    return event.why or "a user or the balancer asked for that"


def _sentence(event: StartEvent, now: float) -> str:
    what = {
        "placed": f"Its program was started on node {event.node}",
        "stayed": "Its program was started at home",
        "came home": f"Its program was started on node {event.node}, and came home",
    }[event.what]
    return as_utf8(f"{what} {now - event.at:.0f} s ago: {_why(event)}.")
