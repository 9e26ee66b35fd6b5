"""The recovery point of a placed job, which is its exec.  Follows the job's link, and knows whether the point is valid.

Messages are treated as for a moved job, unless a resource kind can take them back.  There are no further points while
the job is placed.  Nothing here waits.
"""

from __future__ import annotations

import contextlib
import signal
from collections.abc import Callable, Iterator
from typing import Final

from migrated.core.lease import renew_after_s
from migrated.core.reasons.losing import WhyLost
from migrated.core.recovery.ending_signals import Disposition, may_end
from migrated.core.recovery.held_output import HeldOutput
from migrated.core.recovery.terms import RecoveryTerms, has_opted_out
from migrated.home.recovery.traffic import Treatment, treatment_from_body, treatment_to_body
from migrated.linux.clock import now
from migrated.mfs.server.undo.control import UndoControl
from migrated.placer.job_state import JobState
from migrated.relay.messages import Data
from migrated.wire.link import Link
from migrated.wire.messages import (
    BodyAsleep,
    BodyEnded,
    Failed,
    LeaseGranted,
    Message,
    Orphaned,
    Running,
    Signal,
    UsageReport,
    WatchSleep,
)
from migrated.wire.placement_messages import WantRunning
from omprotocol.reason import NO_REASON, Reason

_ASLEEP_S, _AWAKE_S = 0.1, 0.05
"""A job waits for an answer if it stays asleep this long; a request for a file is shorter.  It has been awake if the
host has taken this long to find it asleep again."""
_IGNORED_SIGNALS: Final = frozenset({signal.SIGCHLD, signal.SIGURG, signal.SIGWINCH})
_ENDED: Final = WhyLost.VOID_EFFECT(what="its end")
_SIGNALLED: Final = WhyLost.VOID_SIGNAL()
_Deliver = Callable[[Message], object]


class ExecPoint:
    """Create it before the job is ordered on its host, and `close` it in the end."""

    def __init__(self, home: JobState, link: Link, undo: UndoControl, terms: RecoveryTerms) -> None:
        self._home, self._link, self._undo, self._terms = home, link, undo, terms
        self._job = home.placement.order.job
        self.taken_s = now()
        self.signals: set[int] = set()
        """Those that the restarted program must get."""
        self._why_void = NO_REASON
        self._held = HeldOutput[tuple[_Deliver, Message]]()
        self._held_s = self._asked_s = self._awake_s = self._signalled_s = 0.0
        self._sealed: list[tuple[_Deliver, Message]] | None = None
        self.is_taken = False
        if terms.is_on and not has_opted_out(home.placement.order.program.environment):
            undo.begin(self._job)
            link.on_post = self._sent
        else:
            self._why_void = WhyLost.RECOVERY_OFF()

    @property
    def why_void(self) -> Reason:
        """NO_REASON while the point is valid."""
        if not self._why_void and (why := self._undo.why_void(self._job)):
            self.void(why)
        return self._why_void

    @property
    def ending_signal(self) -> int:
        """One of `signals` that would end the restarted program; 0 if there is none."""
        return next((signo for signo in sorted(self.signals) if may_end(signo, self._disposition(signo))), 0)

    def _disposition(self, signo: int) -> Disposition:
        program = self._home.placement.order.program
        if program.ignored_signals >> signo - 1 & 1:
            return Disposition.IGNORED
        return Disposition.HANDLED if program.blocked_signals >> signo - 1 & 1 else Disposition.DEFAULT

    def void(self, why: Reason) -> None:
        """Call this before an effect that cannot be taken back.  Passes the held output on.  Not while sealed."""
        if not self._why_void and self._sealed is None:
            self._why_void, self._link.on_post = why, None
            self._undo.end(self._job)
            for deliver, message in self._held.take(now()):
                deliver(message)

    def close(self) -> None:
        """The job is over on its host."""
        self.void(_ENDED)
        self._undo.end(self._job)

    @contextlib.contextmanager
    def sealed(self) -> Iterator[None]:
        """No message of the job has an effect in this context.  They are handled after it, unless `take` is called."""
        late: list[tuple[_Deliver, Message]] = []
        self._sealed = late
        try:
            yield
        finally:
            if not self.is_taken:
                self._sealed = None
                self.void(WhyLost.RECOVERY_BEGUN())
                for deliver, message in late:
                    deliver(message)

    def take(self) -> None:
        """While sealed: nothing that the job has sent since its point, or sends later, is to have an effect."""
        self.is_taken = True

    def intercepts(self, message: Message, deliver: _Deliver) -> bool:
        """Look at a message from the host.  Returns True if it is not to be handled now; `deliver` does that later."""
        if self._sealed is not None:
            self._sealed.append((deliver, message))
            return True
        if isinstance(message, BodyAsleep):
            self._sleeps()
            return True
        if self._why_void or isinstance(message, Running | Failed):
            return False
        if isinstance(message, BodyEnded):
            self.void(_ENDED)
        elif isinstance(message, UsageReport):
            self._lives()
        elif not any(side.can_take_back(message) for side in self._home.sides):
            treatment = treatment_from_body(message, self._home.relays)
            if treatment is Treatment.HOLD and self._hold(message, deliver):
                return True
            if treatment is not Treatment.PASS:
                self.void(treatment if isinstance(treatment, Reason) else WhyLost.VOID_OUTPUT())
        return False

    def _hold(self, message: Message, deliver: _Deliver) -> bool:
        is_first = not self._held
        if not self._held.add((deliver, message), len(message.data) if isinstance(message, Data) else 0, now()):
            return False
        if is_first:
            self._held_s = self._awake_s = self._asked_s = now()
            self._link.post(WatchSleep())
        return True

    def _sleeps(self) -> None:
        if now() - self._asked_s > _AWAKE_S:
            self._awake_s = now()
        if now() - self._awake_s > _ASLEEP_S:
            self.void(WhyLost.VOID_OUTPUT())
        elif self._held:
            self._asked_s = now()
            self._link.post(WatchSleep())

    def _lives(self) -> None:
        """Only a sign of life ends the point by age.  A timer would do so during every outage, before the fence."""
        interval_s = renew_after_s(self._home.spec.lease_s)
        if self._held and now() - self._held_s > self._terms.hold_s - interval_s:
            self.void(WhyLost.VOID_OUTPUT())
        elif self.signals and now() - self._signalled_s > interval_s:  # it has a handler, which a new start has not
            self.void(_SIGNALLED)
        elif why := self._undo.why_void(self._job):
            self.void(why)

    def _sent(self, message: Message) -> None:
        if isinstance(message, Signal):
            self._signal(message.signo)
        elif isinstance(message, WantRunning | Orphaned | LeaseGranted):
            pass  # the deputy has the new parent and the new settings itself
        elif (treatment := treatment_to_body(message, self._home.relays)) is not Treatment.PASS and not any(
            side.can_supply_again(message) for side in self._home.sides
        ):
            self.void(treatment if isinstance(treatment, Reason) else WhyLost.VOID_INPUT())

    def _signal(self, signo: int) -> None:
        if may_end(signo, Disposition.HANDLED) or self._sealed is not None:
            self.signals.add(signo)
            self._signalled_s = now()
        elif signo not in _IGNORED_SIGNALS:
            self.void(_SIGNALLED)
