"""The section [balancing] of openmosix.toml."""

from __future__ import annotations

from typing import Annotated, Literal

import msgspec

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
