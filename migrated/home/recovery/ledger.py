"""Follows a job's traffic, and knows whether its recovery point is valid.

It holds the job's output, logs its input, and voids the point before any other effect.  The file server does the same
for files (`migrated.mfs.server.undo`).  Nothing here waits.
"""

import asyncio
import contextlib
import math
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Final

from migrated.core.reasons.losing import WhyLost
from migrated.core.recovery.held_output import HeldOutput
from migrated.core.recovery.outlook import LossOutlook
from migrated.core.recovery.schedule import PointSchedule, expected_cost_s
from migrated.core.recovery.task_log import QueueTransfer, TaskLog
from migrated.core.recovery.terms import RecoveryTerms, chosen_terms
from migrated.core.recovery.treatment import Treatment
from migrated.core.recovery.validity import PointValidity
from migrated.home.recovery.point import RecoveryPoint
from migrated.home.recovery.traffic import treatment_from_body, treatment_to_body
from migrated.linux.clock import now
from migrated.mfs.server.undo.control import UndoControl
from migrated.relay.home_table import HomeRelays
from migrated.relay.messages import Confirmation, ConfirmOutput, Data, EndOfInput
from migrated.wire.message_link import MessageLink
from migrated.wire.messages import BodyAsleep, Message, UsageReport, WatchSleep
from omprotocol.reason import NO_REASON, Reason

_AWAKE_S: Final = 0.05
"""A job has been awake if its host has taken this long to find it asleep again."""
Deliver = Callable[[Message], None]
_Held = tuple[Deliver, Message]


@dataclass
class PendingPoint:
    """A point that is being taken.  `why_spoiled`: something has passed that the captured state does not include."""

    is_captured: bool = False
    why_spoiled: Reason = NO_REASON


@dataclass
class _Stay:
    """One stay on a host.  `job`: the file server's number for it.  `busy`: the processors that it uses."""

    link: MessageLink
    undo: UndoControl
    job: int
    schedule: PointSchedule
    began_s: float
    is_confirmed: bool = False
    busy: float = 1.0

    @property
    def held_since_s(self) -> float:
        """When the oldest of the writes was made that the file server holds; 0 if there is none."""
        return self.undo.holds.held_since[self.job]


class PointLedger:
    """The recovery point of one job.  `wanted` is set when a new one should be considered at once."""

    def __init__(self, terms: RecoveryTerms, relays: HomeRelays) -> None:
        self.terms = terms
        self.wanted = asyncio.Event()
        self.young_until_s = -math.inf
        """Until this time the job is cheaper to repeat than to wait for."""
        self.tasks = TaskLog()
        self._relays = relays
        self._validity = PointValidity[RecoveryPoint](None if terms.is_on else WhyLost.RECOVERY_OFF())
        self._held = HeldOutput[_Held]()
        self._held_relays: set[int] = set()
        self._overtaken: set[int] = set()
        """Those of them whose output has been overtaken, which does not show: their readers only wait for it."""
        self._hold_until_s = self._awake_s = self._asked_s = 0.0
        self._stay: _Stay | None = None
        self._pending: PendingPoint | None = None
        self._sealed: list[_Held] | None = None

    # The stay on a host.

    def arrive(
        self, link: MessageLink, undo: UndoControl, job: int, rss_bytes: int, first: RecoveryPoint | None
    ) -> None:
        """The body is about to run at the other end of `link`.  For a `first` point, the undo log must have begun."""
        self.leave(WhyLost.NO_POINT_YET())
        self.tasks = TaskLog()
        self._stay = _Stay(link, undo, job, PointSchedule(self.terms, now(), expected_cost_s(rss_bytes)), now())
        link.on_post = partial(self._sent, link)
        if first is not None:
            self._validity.begin(first, now())
            self._allow_holds()
        else:
            undo.end(job)

    def confirm(self) -> None:
        """The body runs."""
        if self._stay is not None:
            self._stay.is_confirmed = True
            self._watch_sleep()

    def choose_terms(self, environments: Collection[Collection[bytes]]) -> None:
        """Follow what the job's processes ask for in their environments."""
        self.terms = chosen_terms(self.terms, environments)
        if not self.terms.is_on:
            self.leave(WhyLost.RECOVERY_OFF())

    def leave(self, why: Reason) -> None:
        """There is no point, and will be none before the next `arrive`."""
        self.void(why)
        self._validity.explain(why)
        self._stay = None

    @property
    def schedule(self) -> PointSchedule | None:
        """None if the job gets no points where it is."""
        return self._stay.schedule if self._stay is not None and self._stay.is_confirmed else None

    # The point.

    @property
    def point(self) -> RecoveryPoint | None:
        """The point, if it is valid now."""
        stay = self._stay
        if stay is not None and self._validity.point is not None and (why := stay.undo.why_void(stay.job)):
            self.void(why)
        return self._validity.point

    @property
    def taken_s(self) -> float:
        return self._validity.taken_s

    @property
    def why_none(self) -> Reason:
        """NO_REASON while the point is valid."""
        return NO_REASON if self.point is not None else self._validity.why_none

    @property
    def is_inexact(self) -> bool:
        """Whether the point is valid, but a recovery from it is known to affect other processes."""
        return self.point is not None and self._stay is not None and self._stay.undo.is_inexact(self._stay.job)

    @property
    def needs_consent(self) -> bool:
        """Whether only its user can have the job recovered."""
        return self.is_inexact and not self.terms.may_be_inexact

    @property
    def is_holding(self) -> bool:
        return bool(self._held)

    def outlook(self, worked_until_s: float) -> LossOutlook:
        """What the loss of the host would mean now."""
        why = WhyLost.RECOVERY_INEXACT() if self.needs_consent else self.why_none
        return LossOutlook.losing(why) if why else self._validity.outlook(worked_until_s)

    def repeated_s(self, worked_until_s: float) -> float:
        """The work that a recovery would repeat."""
        return self._validity.outlook(worked_until_s).repeat_s or 0.0

    def is_due(self) -> bool:
        """Whether to take a point now."""
        point, schedule = self.point, self.schedule
        if schedule is None:
            return False
        is_wanted = point is not None and (self._held.wants_point(now()) or point.is_filling_up or self.is_inexact)
        if point is not None and self._stay is not None and (since_s := self._stay.held_since_s):
            if schedule.is_due_for_log(now() - since_s, self._stay.busy):
                return True
            is_wanted = True
        is_wanted |= self.tasks.wants_point(now(), schedule.cost_s)
        return schedule.is_due(now(), None if point is None else self.taken_s, is_wanted=is_wanted)

    def before_result(self) -> None:
        """A worker is about to deliver a result.  Its reader may rely on the files and output of the task.

        Without a point, the changes are those of a log that has ended, and must not put off the next point.
        """
        stay = self._stay
        if stay is not None and self.point is not None and (self._held or stay.undo.has_changes(stay.job)):
            self.void(WhyLost.VOID_OUTPUT())

    def log_transfer(self, transfer: QueueTransfer) -> None:
        """A worker has just taken a task or delivered a result."""
        why = WhyLost.VOID_OUTPUT if transfer.is_result else WhyLost.VOID_INPUT
        if self._pending is not None and self._pending.is_captured:
            self._pending.why_spoiled = why()
        is_logged = self.tasks.add(transfer, now())
        if self.point is None:
            self.tasks.begin()
        if not transfer.mailbox or (self.point is not None and not is_logged):
            self.void(why())

    def void(self, why: Reason) -> None:
        """Call this before an effect that cannot be taken back.  Passes the held output on."""
        if self._stay is None:
            return
        self._stay.undo.holds.end(self._stay.job)
        self._stay.schedule.note_effect(now())
        if (point := self._validity.void(why)) is not None:
            point.close()
            if self._pending is None:  # otherwise the new point may have begun its log
                self._stay.undo.end(self._stay.job)
            self._stay.schedule.note_end(now(), now() - self.taken_s)
            self._release()

    def void_for(self, pid: int) -> None:
        """The deputy `pid` is about to be ended."""
        if (point := self.point) is not None and point.needs_deputy(pid):
            self.void(WhyLost.VOID_CHILD())

    def void_for_restore(self) -> None:
        """A restore in place is about to change the deputies."""
        if (point := self.point) is not None and not point.outlasts_restore:
            self.void(WhyLost.VOID_MOVE())

    def fail(self, why: Reason) -> None:
        """No new point could be taken.  The old one stays valid."""
        self._validity.explain(why)

    @contextlib.contextmanager
    def taking(self) -> Iterator[PendingPoint]:
        """Spans a new point, from before Capture is sent."""
        self._pending = PendingPoint()
        try:
            yield self._pending
        finally:
            self._pending = None
            if self._stay is not None and self._validity.point is None:
                self._stay.undo.end(self._stay.job)
            self._hold_until_s = now()  # what is still held has waited in vain
            self._watch_sleep()

    def note_captured(self) -> None:
        """Captured has arrived: all later messages come after the state in it."""
        if self._pending is not None:
            self._pending.is_captured = True

    def renew(self, point: RecoveryPoint) -> None:
        """While `taking`: `point` is the new one.  Passes on the output that came before it."""
        assert self._stay is not None
        if (old := self._validity.point) is not None:
            old.close()
            self._stay.schedule.note_end(now(), now() - self.taken_s)
        self._validity.begin(point, now())
        self.tasks.begin()
        self._allow_holds()
        self._release()

    # Common logs.

    @property
    def has_common_log(self) -> bool:
        """Whether the job has written to a file that other processes read or write meanwhile."""
        return (stay := self._stay) is not None and stay.undo.holds.logged_at[stay.job] > stay.began_s

    def follow_logs(self, answered_at_s: float, usage: UsageReport) -> None:
        """Call this often while the host is in touch.  `answered_at_s`: when it was last heard.

        As for output, only the host's answer ends a hold.
        """
        if (stay := self._stay) is None:
            return
        if self.has_common_log:
            stay.schedule.postpone(stay.began_s)
            stay.schedule.expect(expected_cost_s(usage.tree_bytes))
            cpu_s = usage.cpu_s + sum(used_s for used_s, _ in usage.members.values())
            stay.busy = cpu_s / (now() - stay.began_s)
        if stay.held_since_s and answered_at_s > stay.held_since_s + self.terms.hold_s and not self.is_due():
            stay.undo.holds.release(stay.job)

    def _allow_holds(self) -> None:
        if (stay := self._stay) is not None and self.terms.hold_s > 0 and not self.terms.may_be_inexact:
            stay.undo.holds.allowed_at[stay.job] = now()

    # A recovery.

    @contextlib.contextmanager
    def sealed(self) -> Iterator[None]:
        """No message of the body has an effect in this context.  They are handled after it, unless `take` is called."""
        late: list[_Held] = []
        self._sealed = late
        try:
            yield
        finally:
            if self._sealed is late:
                self._sealed = None
                for deliver, message in late:
                    if not self.intercepts(message, deliver):
                        deliver(message)

    def take(self) -> RecoveryPoint | None:
        """While sealed: drop all that the body has done since the point or does later, and hand the point over.

        None if a message to the body has voided it during the rollback; `why_none` then has the reason.
        """
        point = self._validity.void(WhyLost.RECOVERY_BEGUN())
        self._stay, self._sealed = None, []
        self._held.take(now())
        return point

    # The link.

    def intercepts(self, message: Message, deliver: Deliver) -> bool:
        """Look at a message from the host.  Returns True if it is not to be handled now; `deliver` does that later."""
        releases = isinstance(message, ConfirmOutput) and self._must_release(message.wanted)
        if self._sealed is not None and (message.is_effect or releases):
            self._sealed.append((deliver, message))
            return True
        if self._stay is None:
            return False
        treatment = treatment_from_body(message, self._relays)
        is_shown_at_once = isinstance(message, Data) and treatment is Treatment.PASS
        if releases or (is_shown_at_once and self._must_release(Confirmation.COMMON)):
            self.void(WhyLost.VOID_OUTPUT())
        if isinstance(message, BodyAsleep) and self._held and self._pending is None:
            self._sleeps()
        if treatment is not Treatment.PASS and self._pending is not None and self._pending.is_captured:
            self._pending.why_spoiled = _reason(treatment, WhyLost.VOID_OUTPUT)
        if (point := self.point) is not None:
            treatment = point.review(message, treatment)
        if treatment is Treatment.PASS:
            if message.is_observable and self._sealed is None:
                self._stay.undo.holds.release(self._stay.job)
            return False
        if treatment is Treatment.HOLD and self._hold(message, deliver):
            return True
        if treatment is not Treatment.HOLD or self.point is not None:  # steady output must not put off the next point
            self.void(_reason(treatment, WhyLost.VOID_OUTPUT))
        return False

    def _must_release(self, wanted: Confirmation) -> bool:
        if not self._held or wanted < Confirmation.COMMON:
            return False
        if wanted is Confirmation.RELEASED or any(map(self._relays.shows_delay, self._held_relays - self._overtaken)):
            return True
        self._overtaken |= self._held_relays
        return False

    def _sent(self, link: MessageLink, message: Message) -> None:
        if self._stay is None or self._stay.link is not link:
            return
        if (treatment := treatment_to_body(message, self._relays)) is Treatment.PASS:
            return
        self._stay.undo.holds.told_at[self._stay.job] = now()
        if self._pending is not None:
            self._pending.why_spoiled = _reason(treatment, WhyLost.VOID_INPUT)
        if held_s := self._held.note_input(now()):
            self._stay.schedule.note_answer(now(), held_s)
        if (point := self._validity.point) is None:
            if isinstance(treatment, Reason):
                self.void(treatment)
        elif why := point.log(message, treatment):
            self.void(why)

    def _hold(self, message: Message, deliver: Deliver) -> bool:
        assert self._stay is not None
        size_bytes = len(message.data) if isinstance(message, Data) else 0
        may_hold = self.point is not None and self._stay.schedule.may_hold(now())
        if not (may_hold and self._held.add((deliver, message), size_bytes, now())):
            return False
        if len(self._held) == 1:
            self._held_relays.clear()
            self._overtaken.clear()
            self.wanted.set()
            self._awake_s, self._hold_until_s = now(), now() + self.terms.hold_s
            self._watch_sleep()
        if isinstance(message, Data | EndOfInput):
            self._held_relays.add(message.relay)
        return True

    def _watch_sleep(self) -> None:
        """Only the host's answer ends a hold.  A timer would do so during every outage, before the fence."""
        if self._held and self._stay is not None and self._stay.is_confirmed:
            self._asked_s = now()
            self._stay.link.post(WatchSleep(max(0.0, self._hold_until_s - self._asked_s)))

    def _sleeps(self) -> None:
        """The job may be waiting for an answer, or the time is up."""
        if now() - self._asked_s > _AWAKE_S:
            self._awake_s = now()
        point = self._validity.point
        if point is not None and now() < min(self._awake_s + point.asleep_s, self._hold_until_s):
            self._watch_sleep()
        else:
            self.void(WhyLost.VOID_OUTPUT())

    def _release(self) -> None:
        overtaken, self._overtaken = self._overtaken, set()
        with self._relays.at_once(overtaken):
            for deliver, message in self._held.take(now()):
                deliver(message)


def _reason(treatment: Treatment | Reason, otherwise: WhyLost) -> Reason:
    return treatment if isinstance(treatment, Reason) else otherwise()
