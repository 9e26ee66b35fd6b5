"""Whether a job's recovery point is valid: it is until the job does something that home cannot take back.  Pure."""

from migrated.core.reasons.losing import WhyLost
from migrated.core.recovery.outlook import LossOutlook
from omprotocol.reason import NO_REASON, Reason


class PointValidity[Point]:
    """One job's valid `point`, taken at `taken_s`; or None, and the reason `why_none`."""

    def __init__(self, why_none: Reason | None = None) -> None:
        self.point: Point | None = None
        self.taken_s = 0.0
        self.why_none = why_none or WhyLost.NO_POINT_YET()

    def begin(self, point: Point, now_s: float) -> Point | None:
        """`point` is complete, and the job has not run since.  Returns the point that it replaces."""
        before, self.point, self.taken_s, self.why_none = self.point, point, now_s, NO_REASON
        return before

    def void(self, why: Reason) -> Point | None:
        """Call this before each effect that cannot be taken back.  Returns the point that was valid until now.

        Without one, the earlier reason stays.
        """
        before, self.point = self.point, None
        if before is not None:
            self.why_none = why
        return before

    def explain(self, why: Reason) -> None:
        """No further point could be taken.  That leaves a valid one valid."""
        if self.point is None:
            self.why_none = why

    def outlook(self, worked_until_s: float) -> LossOutlook:
        """What a loss would mean for a job that has run until `worked_until_s`."""
        if self.point is None:
            return LossOutlook.losing(self.why_none)
        return LossOutlook.repeating(worked_until_s - self.taken_s)
