"""What a home shim knows about the request that it is carrying out."""

from collections.abc import Awaitable
from dataclasses import dataclass

from migrated.core import precopy_policy
from migrated.core.hints import NO_HINTS, Hints
from migrated.home.cancellation import Cancellation
from migrated.wire.offer import Reservation


@dataclass
class PresentRequest:
    """The request in progress, or else the last one."""

    cancellation: Cancellation
    hints: Hints = NO_HINTS
    """Data from the balancer that requested this move, for the balancer at the destination."""
    early_reservation: Awaitable[Reservation] | None = None
    """The answer to the offer that was sent before the survey, until an attempt takes it."""
    is_recall: bool = False
    """The process waits anyway during a recall."""
    precopies: int = 0
    """How many of its attempts have begun with rounds."""
    fills_deputies: bool = False
    """Whether rounds are writing pages into the deputies.  A deputy that is forked meanwhile would inherit them."""

    def begin(self, *, is_recall: bool) -> None:
        """The next request begins."""
        self.cancellation.reset()
        self.is_recall, self.precopies = is_recall, 0

    @property
    def no_precopy(self) -> str:
        """Why the next attempt gets no rounds, whatever the process is like; empty if it may."""
        if self.is_recall:
            return precopy_policy.RECALLED
        return precopy_policy.RETRIED if self.precopies >= precopy_policy.ATTEMPTS else ""
