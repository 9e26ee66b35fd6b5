"""Whether this node may take the process of an offer: protocol, CRIU, processor, kernel and user accounts.

All of it is decided before a guest shim is started, and so before the process is frozen.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Annotated, Any

import msgspec

from migrated.core.compatibility import FIRST_PROTOCOL, PROTOCOL, Profile, obstacle, protocol_obstacle
from migrated.core.errors import Incompatible
from migrated.linux import kernel_features
from migrated.linux.credentials import account_name
from omprotocol.errors import MosixError

USERS_MAX = 64
_Uid = Annotated[int, msgspec.Meta(ge=0, lt=2**32)]


class _Conditions(msgspec.Struct):
    """The part of an offer that is judged here.  `users`: each user id of the process, with its name at home."""

    profile: Profile
    waived: tuple[str, ...]
    users: Annotated[tuple[tuple[_Uid, str], ...], msgspec.Meta(max_length=USERS_MAX)]
    guard_regions: bool = False


async def admit(offer: dict[str, Any], home: int, node: int, own: Profile) -> None:
    """Return when `node`, which has the profile `own`, may take what `home` offers.  Raises MosixError otherwise."""
    protocol = offer.get("protocol", FIRST_PROTOCOL)
    if not isinstance(protocol, int):
        raise MosixError("bad-request", "The offer names no valid protocol.", 255)
    if protocol == FIRST_PROTOCOL and home == node:
        return  # a process that left before the upgrade comes home
    if protocol != PROTOCOL:
        raise Incompatible(offer.get("pid"), node, protocol_obstacle(home, protocol, node, PROTOCOL))
    try:
        conditions = msgspec.convert(offer, _Conditions)
    except msgspec.ValidationError as error:
        raise MosixError("bad-request", f"The offer is not valid: {error}.", 255) from None
    why = obstacle(home, conditions.profile, node, own, conditions.waived)
    if not why and conditions.guard_regions and not kernel_features.has(kernel_features.Feature.GUARD_REGION_SCAN):
        why = f"its memory has guard regions, for which node {node} needs Linux 6.15 or later"
    if not why and home != node:
        why = await asyncio.to_thread(_account_conflict, conditions.users, home, node)
    if why:
        raise Incompatible(offer.get("pid"), node, why)


def offered_uids(offer: Mapping[str, Any]) -> list[object]:
    """The real, effective, saved and file system uids of all processes of an offer, which may be malformed."""
    users = offer.get("users")
    listed = [user[0] for user in users if isinstance(user, list) and user] if isinstance(users, list) else []
    return [offer.get("uid"), *listed]


def _account_conflict(users: tuple[tuple[int, str], ...], home: int, node: int) -> str:
    """A guest keeps its user ids, so the local owner of such an id could signal it and read its home's files."""
    for uid, name in users:
        local_name = account_name(uid)
        if local_name not in (name, ""):
            at_home = f"is {name}" if name else "has no name"
            return (
                f"uid {uid} {at_home} on node {home} but is {local_name} on node {node}; "
                "give each user the same uid on all nodes"
            )
    return ""
