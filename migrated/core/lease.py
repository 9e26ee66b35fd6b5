"""The lease under which a guest may run.  Home grants it, and both sides time it without a common clock.

The lease always expires first on the host.  The host counts from the moment it *sent* the request that home answered.
Home counts from the moment it answered, and waits a tenth of the lease plus one second longer.  Only durations are
compared, on a clock that keeps running during suspend.
Source: Gray & Cheriton, Leases (SOSP 1989).  Pure.
"""

from dataclasses import dataclass
from enum import StrEnum

from migrated.core.recovery.terms import NO_RECOVERY, RecoveryTerms

LEASE_S = 10.0
GRACE_S = 24 * 3600.0
RENEW_S = 2.0


@dataclass(frozen=True)
class LeaseTerms:
    """Home's settings for its shims.  See section [migration] of openmosix.toml(5)."""

    lease_s: float = LEASE_S
    grace_s: float = GRACE_S
    carry_cpu_time: bool = True
    recovery: RecoveryTerms = NO_RECOVERY
    pause_for_ids: bool = True
    compress_memory: bool = True


class LeaseAction(StrEnum):
    """What the guest shim must do with its body now."""

    RUN = "run"
    HOLD = "hold"
    KILL = "kill"


@dataclass
class GuestLease:
    """The lease as the guest shim times it.  All times are monotonic seconds of the host."""

    valid_from_s: float
    lease_s: float = LEASE_S
    grace_s: float = GRACE_S

    def granted(self, asked_at_s: float) -> None:
        """Record that home answered a request sent at `asked_at_s`.  An answer to an older request changes nothing."""
        self.valid_from_s = max(self.valid_from_s, asked_at_s)

    def standing(self, now: float) -> LeaseAction:
        """RUN while the lease holds, HOLD (frozen) during the grace time, KILL after it."""
        age_s = now - self.valid_from_s
        if age_s < self.lease_s:
            return LeaseAction.RUN
        return LeaseAction.HOLD if age_s < self.lease_s + self.grace_s else LeaseAction.KILL


@dataclass
class HomeLease:
    """The lease as the home shim times it.  All times are monotonic seconds of the home node."""

    answered_at_s: float
    lease_s: float = LEASE_S
    grace_s: float = GRACE_S

    def answered(self, now: float) -> None:
        """Record that a renewal request was answered at `now`."""
        self.answered_at_s = now

    def has_lapsed(self, now: float) -> bool:
        """True when no renewal was answered for a whole lease, so that the guest is waiting."""
        return now - self.answered_at_s > self.lease_s

    def kept_for_s(self, now: float) -> float:
        """For how much longer the host keeps the body at most, unless a renewal is answered."""
        return max(0.0, self.answered_at_s + self.lease_s + self.grace_s - now)

    def certainly_stopped(self, now: float) -> bool:
        """True when the guest cannot be executing any more, whatever the network did."""
        return now - self.answered_at_s > certain_after_s(self.lease_s)

    def certainly_gone(self, now: float) -> bool:
        """True when the guest shim has killed the body, or its machine is down."""
        return now - self.answered_at_s > certain_after_s(self.lease_s) + self.grace_s


def certain_after_s(lease_s: float) -> float:
    """How long after home's last answer the guest is certain not to execute, whatever the network did."""
    return lease_s * 1.1 + 1.0


def renew_after_s(lease_s: float) -> float:
    """The interval at which the guest shim renews the lease: several times per lease."""
    return min(RENEW_S, lease_s / 5)
