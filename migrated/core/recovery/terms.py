"""The settings of recovery, and how long home waits for a silent host.  Pure."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

from omprotocol.job_mark import NO_RECOVERY_VARIABLE

YOUNG_S: Final = 10.0
"""A placed job that has run no longer than this is cheaper to repeat than to wait for."""
UNPROTECTED_S: Final = 60.0
"""The age from which a placed job gets further points."""
TOLD_AFTER_S: Final = 30.0
"""The silence after which the user of a job that cannot be recovered is told so."""
SET_ASIDE_DAYS, SET_ASIDE_BYTES_MAX = 7, 8 << 30
"""How long the files that a rollback takes away are kept, and how much room those of one user may take."""


class RecoveryTerms(msgspec.Struct, frozen=True):
    """Home's settings for recovery; see [migration] in openmosix.toml(5).

    `after_s`: the silence after which a host counts as lost.  `interval_s`: the age at which a valid point is renewed.
    `share`: the part of a job's time that points may take.  `hold_s`: the longest that output is held.  `max_bytes`:
    the most that one job's pages may take on disk.  `is_incremental`: a large job's writes are tracked between points.
    """

    is_on: bool = True
    after_s: float = 60.0
    interval_s: float = 600.0
    share: float = 0.03
    hold_s: float = 10.0
    max_bytes: int = 16 << 30
    is_incremental: bool = True

    def patience_s(self, stopped_s: float) -> float:
        """How long after the last lease a recovery begins.  `stopped_s`: when the body is certain to have stopped."""
        return max(self.after_s, stopped_s)


NO_RECOVERY: Final = RecoveryTerms(is_on=False)


def has_opted_out(environment: Iterable[bytes]) -> bool:
    """Whether a process with these NAME=VALUE entries is to run without recovery."""
    return f"{NO_RECOVERY_VARIABLE}=1".encode() in environment
