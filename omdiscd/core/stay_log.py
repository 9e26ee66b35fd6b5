"""The latest stays of a node's jobs, numbered by their last change so that a reader can ask for what is new.  Pure."""

from collections import deque
from typing import Final

from omprotocol.job_stays import JobStay

ENDED_MAX: Final = 5000
_Key = tuple[int, float]


class StayLog:
    """Keeps the stays that last, and the ENDED_MAX that have ended most recently."""

    def __init__(self) -> None:
        self._serial = 0
        self._stays: dict[_Key, tuple[int, JobStay]] = {}
        self._lasting: dict[_Key, JobStay] = {}
        self._ended: deque[_Key] = deque()

    @property
    def lasting(self) -> list[JobStay]:
        """The stays that have not ended."""
        return list(self._lasting.values())

    def put(self, stay: JobStay) -> None:
        """Add a stay, or replace what was known of it.  Of two reports of its end, the earlier end counts."""
        key = stay.pid, stay.began
        ended = self._stays[key][1].ended if key in self._stays else None
        if ended is not None and (stay.ended is None or stay.ended > ended):
            return
        self._serial += 1
        self._stays.pop(key, None)
        self._stays[key] = self._serial, stay
        if stay.ended is None:
            self._lasting[key] = stay
        elif ended is None:
            self._lasting.pop(key, None)
            self._ended.append(key)
        if len(self._ended) > ENDED_MAX:
            del self._stays[self._ended.popleft()]

    def since(self, after: int, count: int) -> tuple[list[JobStay], int, bool]:
        """The first `count` stays that have changed after that number, the next `after`, and whether there are more."""
        newer = []
        for serial, stay in reversed(self._stays.values()):
            if serial <= after:
                break
            newer.append((serial, stay))
        page = newer[::-1][:count]
        return [stay for _, stay in page], page[-1][0] if page else self._serial, len(newer) > count
