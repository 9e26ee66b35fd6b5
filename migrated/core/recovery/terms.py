"""The settings of recovery, and how long home waits for a silent host.  Pure."""

from collections.abc import Collection
from typing import Final

import msgspec

from omprotocol.job_mark import INEXACT_RECOVERY_VARIABLE, NO_RECOVERY_VARIABLE

YOUNG_S: Final = 10.0
"""A placed job that has run no longer than this is cheaper to repeat than to wait for."""
UNPROTECTED_S: Final = 60.0
"""The age from which a placed job gets further points."""
TOLD_AFTER_S: Final = 30.0
"""The silence after which the user of a job that cannot be recovered is told so."""
SET_ASIDE_BYTES_MAX: Final = 8 << 30
"""How much room the files may take that rollbacks have taken away from one user."""


class RecoveryTerms(msgspec.Struct, frozen=True):
    """Home's settings for recovery; see [migration] in openmosix.toml(5).

    `after_s`: the silence after which a host counts as lost.  `interval_s`: the age at which a valid point is renewed.
    `share`: the part of a job's time that points may take.  `hold_s`: the longest that output is held.  `max_bytes`:
    the most that one job's pages may take on disk.  `is_incremental`: a large job's writes are tracked between points.
    `may_be_inexact`: a job is recovered although other processes have used what it has written.
    """

    is_on: bool = True
    after_s: float = 60.0
    interval_s: float = 600.0
    share: float = 0.03
    hold_s: float = 10.0
    max_bytes: int = 16 << 30
    is_incremental: bool = True
    may_be_inexact: bool = False

    def patience_s(self, stopped_s: float) -> float:
        """How long after the last lease a recovery begins.  `stopped_s`: when the body is certain to have stopped."""
        return max(self.after_s, stopped_s)


NO_RECOVERY: Final = RecoveryTerms(is_on=False)


def chosen_terms(terms: RecoveryTerms, environments: Collection[Collection[bytes]]) -> RecoveryTerms:
    """The terms of a job whose processes have these NAME=VALUE entries.  One can opt out, but all must consent."""
    if any(f"{NO_RECOVERY_VARIABLE}=1".encode() in one for one in environments):
        return NO_RECOVERY
    if environments and all(f"{INEXACT_RECOVERY_VARIABLE}=1".encode() in one for one in environments):
        return msgspec.structs.replace(terms, may_be_inexact=True)
    return terms
