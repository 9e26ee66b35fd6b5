"""The sections [balancing], [migration] and [mfs] of openmosix.toml."""

import math
from typing import Annotated, Literal

import msgspec

from balancer.allowance import Allowance
from migrated.core.lease import GRACE_S, LEASE_S
from migrated.core.recovery.terms import RecoveryTerms
from migrated.daemon.hosting import GUEST_PORTS
from omprotocol.timeouts import scaled

GRACE_MAX_S = 20 * GRACE_S
"""The limit of poll(2)'s timeout."""
_RECOVERY = RecoveryTerms()
LeaseSeconds = Annotated[float, msgspec.Meta(gt=0, le=3600)]
LongSeconds = Annotated[float, msgspec.Meta(gt=0, le=GRACE_MAX_S)]
Port = Annotated[int, msgspec.Meta(ge=1, le=65535)]
Users = Annotated[tuple[str | int, ...], msgspec.Meta(max_length=1024)]
Programs = Annotated[tuple[str, ...], msgspec.Meta(max_length=1024)]


class BalancingForm(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """See openmosix.toml(5) for the meaning of each key."""

    automatic: bool = True
    policy: Literal["ours", "mosix", "opportunity", "two-choices", "none"] = "ours"
    include_users: Users = ()
    exclude_users: Users = ()
    include_programs: Programs = ()
    exclude_programs: Programs = ()
    lend: bool = False
    owner_load: Annotated[float, msgspec.Meta(gt=0, le=4096)] = 0.3
    owner_quiet_s: Annotated[float, msgspec.Meta(ge=1, le=86400)] = 60.0
    place_at_exec: bool | Literal["all"] = True
    guest_cpus: Annotated[int, msgspec.Meta(ge=0, le=4096)] = 0
    guest_memory_mib: Annotated[int, msgspec.Meta(ge=0, le=1 << 30)] = 0
    keep_awake: bool | Literal["always"] = True

    @property
    def allowance(self) -> Allowance:
        return Allowance(self.guest_cpus or math.inf, self.guest_memory_mib << 20 or math.inf)


class MigrationForm(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Section [migration]; see openmosix.toml(5).

    `lease_s`: how long our processes may run on a host without contact with this node. `grace_s`: how long they stay
    frozen after that before they are killed. `first_port`, `last_port`: the TCP ports for incoming guests.
    `accept_root`: whether root's processes are accepted as guests. `carry_cpu_time`: whether our processes see the CPU
    time they used elsewhere. `waive_cpu_features`: the CPU features in which a host may differ from this node.
    `unequal_processors`: whether processes move to and from processors that differ in other features too.
    `accept_other_accounts`: has no effect; `mosctl join` of earlier releases wrote it.
    `pause_for_ids`: whether the machine may be paused while a returning child or thread gets its id.
    `merge_pages`: whether KSM may merge the data that guests have inherited.
    `compress_memory`: whether the memory of our processes may be compressed on a slow link.
    For the other keys, see RecoveryTerms.
    """

    lease_s: LeaseSeconds = scaled(LEASE_S)
    grace_s: LongSeconds = GRACE_S
    first_port: Port = GUEST_PORTS[0]
    last_port: Port = GUEST_PORTS[1]
    accept_root: bool = True
    carry_cpu_time: bool = True
    waive_cpu_features: tuple[str, ...] = ()
    recover: bool = _RECOVERY.is_on
    recover_after_s: LongSeconds = _RECOVERY.after_s
    point_interval_s: LongSeconds = _RECOVERY.interval_s
    point_share: Annotated[float, msgspec.Meta(ge=0.001, le=1)] = _RECOVERY.share
    point_max_mib: Annotated[int, msgspec.Meta(ge=1, le=1 << 30)] = _RECOVERY.max_bytes >> 20
    incremental_points: bool = _RECOVERY.is_incremental
    hold_output_s: Annotated[float, msgspec.Meta(ge=0, le=3600)] = _RECOVERY.hold_s
    unequal_processors: bool = True
    accept_other_accounts: bool | tuple[str, ...] = False
    recover_inexact: bool = _RECOVERY.may_be_inexact
    pause_for_ids: bool = True
    merge_pages: bool = False
    compress_memory: bool = True

    @property
    def recovery(self) -> RecoveryTerms:
        return RecoveryTerms(
            is_on=self.recover,
            after_s=self.recover_after_s,
            interval_s=self.point_interval_s,
            share=self.point_share,
            hold_s=self.hold_output_s,
            max_bytes=self.point_max_mib << 20,
            is_incremental=self.incremental_points,
            may_be_inexact=self.recover_inexact,
        )


class FilesForm(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Section [mfs]: whether and where the files of all nodes are mounted.

    `identical` lists the directories, besides /usr, whose large files a guest reads from its host if they are equal.
    `mount_point` is a symbolic link to the mount, unless `plain_mount` is set.
    `cache_mib` limits the cache of the files that guests read.
    """

    enabled: bool = True
    mount_point: Annotated[str, msgspec.Meta(pattern="^/[^/]")] = "/mfs"
    identical: tuple[Annotated[str, msgspec.Meta(pattern="^/[^/]")], ...] = ("/usr",)
    plain_mount: bool = False
    cache_mib: Annotated[int, msgspec.Meta(ge=0, le=1 << 30)] = 4096
