"""The messages between the daemon and a placer.  Answers and rules are those of `migrated.wire.requests`."""

import msgspec

from migrated.catch.description import JobOwner
from migrated.core.compatibility import Profile
from migrated.core.lease import GRACE_S, LEASE_S
from migrated.core.recovery.terms import NO_RECOVERY, RecoveryTerms
from migrated.wire.requests import Destination, ShutOutRequest
from omprotocol.certificates import Identity


class PlacerSpec(msgspec.Struct, frozen=True, kw_only=True):
    """What the daemon tells a new placer.  `number` tells the placers of one owner apart."""

    owner: JobOwner
    number: int = 0
    node: int
    run_dir: str
    state_dir: str
    identity: Identity
    lease_s: float = LEASE_S
    grace_s: float = GRACE_S
    carry_cpu_time: bool = True
    profile: Profile = Profile()
    waived: tuple[str, ...] = ()
    recovery: RecoveryTerms = NO_RECOVERY
    pause_for_ids: bool = True
    compress_memory: bool = True


class LinkRequest(msgspec.Struct, frozen=True, tag_field="op", tag="link"):
    """Have a standing jail at `destination`, unless there is one.  The result, NoResult, comes once it can start jobs.

    A placer of another owner with the same label must refuse.  `for_compilers`: the jail is a compiler jail.  The
    placer adds the other kind by itself when a job needs it.
    """

    owner: JobOwner
    destination: Destination
    for_compilers: bool = False


class JobHomeRequest(msgspec.Struct, frozen=True, tag_field="op", tag="job-home"):
    """Restore the placed process `pid` in place.  The result is a MoveReport.

    The error is "at-home" if the placer has no such job, or the job ends first.  For `may_be_inexact`, see
    RecoverRequest.
    """

    pid: int
    may_be_inexact: bool = False


class JobStatusRequest(msgspec.Struct, frozen=True, tag_field="op", tag="job-status"):
    """The result is the ShimStatus of the placed process `pid`; the error is "at-home" if there is no such job."""

    pid: int


class LinksRequest(msgspec.Struct, frozen=True, tag_field="op", tag="links"):
    """The result is StandingLinks."""


class StandingLinks(msgspec.Struct, frozen=True):
    """The ids of the standing jails that the placer serves, or will again after an outage."""

    migrations: list[str]


class SettingsRequest(msgspec.Struct, frozen=True, tag_field="op", tag="settings"):
    """From a new daemon: the fields of PlacerSpec that hold for further jobs.  The result is NoResult."""

    lease_s: float
    grace_s: float
    carry_cpu_time: bool
    profile: Profile
    waived: tuple[str, ...]
    recovery: RecoveryTerms
    pause_for_ids: bool = True
    compress_memory: bool = True


PlacerRequest = LinkRequest | JobHomeRequest | JobStatusRequest | LinksRequest | SettingsRequest | ShutOutRequest
