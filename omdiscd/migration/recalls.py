"""Why processes of this node were recalled, and for how long the balancer leaves them and their like at home."""

from collections.abc import Callable
from typing import Annotated, NamedTuple

import msgspec

from balancer.reasons import NotMoved
from migrated.core.recall import Cause, placed_reason
from migrated.probe.maps import SEMAPHORE_PREFIX
from omdiscd.io.program_keys import siblings_key
from omprotocol.bounded_dict import BoundedDict
from omprotocol.reason import Reason, as_reason, reworded

REST_S = 60.0
"""The time at home after the first recall; it doubles with each further one."""
SEMAPHORE_REST_S = 1.0
"""The same if the process can move again after what it came home for."""
PAID_OFF_S = 5.0
"""If a script's next command comes so long after the end of its last rest, the move has paid, and was no mistake."""
LONGEST_REST_S = 3600.0
REMEMBERED = 4096
SENT_HOME = {
    "owner": "the owner of its host was using that machine (lend in openmosix.toml)",
    "limit": "the guests of its host took more than is allowed (guest_cpus or guest_memory_mib in openmosix.toml)",
}
"""Why a host may send a guest home, by the cause that it names."""


class RecallOrder(msgspec.Struct, frozen=True):
    """A home shim's `recall` argument to `migrate`: the reason, and the PID in the tree that caused it.

    `cause` is a value of `migrated.core.recall.Cause`, a key of SENT_HOME, or "input"; `name` is the file or command
    that it is about.  The daemon sets `was_placed`.
    """

    why: Annotated[str, msgspec.Meta(max_length=1000)]
    pid: int
    cause: str = ""
    name: str = ""
    was_placed: bool = False

    @property
    def reason(self) -> Reason:
        """`why` as a value.  Its code is the `cause`, if there is one."""
        if self.was_placed and self.cause == Cause.MAPPING:
            return placed_reason(Cause.MAPPING, self.name)
        return Reason(self.why, self.cause, {"name": self.name}) if self.cause else as_reason(self.why)

    @property
    def is_for_semaphore(self) -> bool:
        """Whether the process comes home to open a semaphore, with which it can then move."""
        return self.name.startswith(SEMAPHORE_PREFIX)

    @property
    def can_move_again(self) -> bool:
        """Whether the recall says nothing against moving the process or its program.

        A placed job is recalled for much that a moved job can do, such as taking a lock or using the network.
        """
        causes = Cause.ORPHANS, Cause.WORKERS, Cause.NO_PID, Cause.NEXT_COMMAND, *SENT_HOME
        return self.was_placed or self.is_for_semaphore or self.cause in causes


class _Recall(NamedTuple):
    why: str
    at: float
    rest_s: float

    @property
    def until(self) -> float:
        return self.at + self.rest_s


class Recalls:
    """The last recall of each process, by PID and start time, and of each program. Times are monotonic seconds.

    A `program` is a key from `omdiscd.io.program_keys`, which includes the user; empty if it is unknown.
    """

    def __init__(self) -> None:
        self._last: BoundedDict[tuple[int, int], _Recall] = BoundedDict(REMEMBERED)
        self._programs: BoundedDict[str, _Recall] = BoundedDict(REMEMBERED)
        self._siblings_until = 0.0
        self.on_recall: Callable[[int, RecallOrder], None] = lambda _pid, _order: None
        """Gets each recall, also that of a process which has ended as soon as it was home."""

    def note(self, pid: int, start_ticks: int, why: str | RecallOrder, now: float, program: str = "") -> None:
        """Record that the process was brought home, and why."""
        order = _as_order(why)
        self.note_program(program, order, now, pid)
        before = self._last.pop((pid, start_ticks), None)
        if order.cause == Cause.NEXT_COMMAND and before is not None and now > before.until + PAID_OFF_S:
            before = None
        least_s = SEMAPHORE_REST_S if order.can_move_again else REST_S
        rest_s = least_s if before is None else min(max(least_s, 2 * before.rest_s), LONGEST_REST_S)
        self._last[pid, start_ticks] = _Recall(order.reason, now, rest_s)

    def note_program(self, program: str, why: str | RecallOrder, now: float, pid: int = 0) -> None:
        """Record that the run `pid` of the program is recalled. One that can move again was no mistake.

        If it has needed home, and was not merely slow, its siblings stay too: each may have a script of its own.
        """
        order = _as_order(why)
        if not program or order.can_move_again:
            return
        self._begin_rest(program, order, now)
        if order.cause and (siblings := siblings_key(pid)):
            self._begin_rest(siblings, order, now)
            self._siblings_until = max(self._siblings_until, self._programs[siblings].until)

    def _begin_rest(self, program: str, order: RecallOrder, now: float) -> None:
        before, rest_s = self._programs.pop(program, None), REST_S
        if before is not None and now < before.until:
            rest_s = before.rest_s  # runs that were away together are one mistake
        elif before is not None and now < before.until + LONGEST_REST_S:
            rest_s = min(2 * before.rest_s, LONGEST_REST_S)
        self._programs[program] = _Recall(order.reason, now, rest_s)

    def rest(self, pid: int, start_ticks: int, now: float, program: str = "") -> str:
        """Why the balancer may not move the process yet; empty when it may."""
        own, other = self._last.get((pid, start_ticks)), self._programs.get(program)
        if own is not None and now < own.until:
            return NotMoved.RECALLED(rest_s=round(own.until - now))
        if program and now < self._siblings_until and (other is None or now >= other.until):
            other = self._programs.get(siblings_key(pid))
        if other is not None and now < other.until:
            return reworded(
                other.why,
                f"a run of the same program was brought home {now - other.at:.0f} s ago because {other.why}, so its"
                f" user's other runs stay for {other.until - now:.0f} s more",
            )
        return ""

    def history(self, pid: int, start_ticks: int, now: float) -> list[str]:
        """A sentence about its last recall, if there was one."""
        last = self._last.get((pid, start_ticks))
        return [] if last is None else [f"It was brought home {now - last.at:.0f} s ago because {last.why}."]


def _as_order(why: str | RecallOrder) -> RecallOrder:
    return RecallOrder(why, 0) if isinstance(why, str) else why
