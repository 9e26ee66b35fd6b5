"""Checks whether this node can run an offered process: protocol, CRIU, processor, kernel and user accounts.

The checks run before a guest shim is started, and therefore before the process is frozen.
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
OfferedUsers = Annotated[tuple[tuple[_Uid, str], ...], msgspec.Meta(max_length=USERS_MAX)]
"""Uids, each with its name at home."""


class _Conditions(msgspec.Struct):
    """The fields of an offer that are checked here."""

    profile: Profile
    waived: tuple[str, ...]
    users: OfferedUsers
    guard_regions: bool = False


async def admit(offer: dict[str, Any], home: int, node: int, own: Profile) -> None:
    """Raise MosixError unless `node`, whose profile is `own`, can run the process that `home` offers."""
    if why := await obstacle_to_offer(offer, home, node, own):
        raise Incompatible(offer.get("pid"), node, why)


async def obstacle_to_offer(offer: dict[str, Any], home: int, node: int, own: Profile) -> str:
    """Return why `node` cannot run what `home` offers, or "".  Raises MosixError if the offer is malformed."""
    protocol = offer.get("protocol", FIRST_PROTOCOL)
    if not isinstance(protocol, int):
        raise MosixError("bad-request", "The offer names no valid protocol.", 255)
    if protocol == FIRST_PROTOCOL and home == node:
        return ""  # a process that left before the upgrade is coming home
    if protocol != PROTOCOL:
        return protocol_obstacle(home, protocol, node, PROTOCOL)
    try:
        conditions = msgspec.convert(offer, _Conditions)
    except msgspec.ValidationError as error:
        raise MosixError("bad-request", f"The offer is not valid: {error}.", 255) from None
    why = obstacle(home, conditions.profile, node, own, conditions.waived)
    if not why and conditions.guard_regions and not kernel_features.has(kernel_features.Feature.GUARD_REGION_SCAN):
        why = f"its memory has guard regions, for which node {node} needs Linux 6.15 or later"
    if not why and home != node and not own.accepts_other_accounts:
        why = await asyncio.to_thread(account_conflict, conditions.users, home, node)
    return why


async def has_other_account(offer: dict[str, Any], own: Profile) -> bool:
    """For an admitted offer: whether one of its uids belongs to another account here."""
    if not own.accepts_other_accounts or offer.get("protocol") != PROTOCOL:
        return False
    return bool(await asyncio.to_thread(account_conflict, msgspec.convert(offer, _Conditions).users, 0, 0))


async def local_account(offer: dict[str, Any]) -> str:
    """The name that the first of an offer's users has here, or "".  Tolerates a malformed offer."""
    try:
        users = msgspec.convert(offer.get("users"), OfferedUsers)
    except msgspec.ValidationError:
        return ""
    return await asyncio.to_thread(account_name, users[0][0]) if users else ""


def offered_uids(offer: Mapping[str, Any]) -> list[object]:
    """Return the real, effective, saved and file system uids in an offer.  Tolerates a malformed offer."""
    users = offer.get("users")
    listed = [user[0] for user in users if isinstance(user, list) and user] if isinstance(users, list) else []
    return [offer.get("uid"), *listed]


def account_conflict(users: OfferedUsers, home: int, node: int) -> str:
    """Return the reason to refuse if a uid belongs to another account here than at home, otherwise "".

    A guest keeps its uids, so the local owner of such a uid could signal it and read its files at home.
    """
    for uid, name in users:
        local_name = account_name(uid)
        if local_name not in (name, ""):
            at_home = f"is {name}" if name else "has no name"
            return (
                f"uid {uid} {at_home} on node {home} but is {local_name} on node {node}; "
                f"give each user the same uid on all nodes, or set [migration] accept_other_accounts on node {node}"
            )
    return ""
