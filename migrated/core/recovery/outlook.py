"""What the loss of its host would mean for a job.  Pure."""

from typing import Any

import msgspec

from migrated.core.reasons.losing import WhyLost
from omprotocol.reason import Reason


class LossOutlook(msgspec.Struct, frozen=True):
    """Either `repeat_s`, the seconds of work that a recovery would repeat, or why the job would be lost.

    `why_lost` is a sentence about the job, and `why_lost_code` the stable code of that reason.
    """

    repeat_s: float | None = None
    why_lost: str = WhyLost.RECOVERY_UNKNOWN.sentence
    why_lost_code: str = WhyLost.RECOVERY_UNKNOWN.code

    @classmethod
    def repeating(cls, repeat_s: float) -> LossOutlook:
        return cls(round(max(0.0, repeat_s), 1), "", "")

    @classmethod
    def losing(cls, why: Reason) -> LossOutlook:
        return cls(None, str(why.to_wire()["sentence"]), why.code)

    def with_remark(self, sentence: str) -> LossOutlook:
        """A copy in which `sentence` follows the reason."""
        return msgspec.structs.replace(self, why_lost=f"{self.why_lost}. {sentence}")

    def as_fields(self) -> dict[str, Any]:
        """Its part of a row in the control protocol."""
        return msgspec.structs.asdict(self)

    def as_sentence(self, node: int) -> str:
        """For a job that runs on `node`."""
        if self.why_lost_code == WhyLost.RECOVERY_INEXACT.code:
            return f"It would wait for its user if node {node} were lost: {self.why_lost}."
        if self.repeat_s is None:
            return f"It would be lost with node {node}: {self.why_lost}."
        return f"It would repeat {self.repeat_s:.0f} s of work if node {node} were lost."
