"""Checks whether this node can run an offered process: protocol, CRIU, processor, kernel and user accounts.

The checks run before a guest shim is started, and therefore before the process is frozen.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Annotated, Any

import msgspec

from migrated.core.accepted_accounts import AcceptedAccounts, accepts
from migrated.core.compatibility import PREVIOUS_PROTOCOL, PROTOCOL, Profile, obstacle, protocol_obstacle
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


async def admit(offer: dict[str, Any], home: int, node: int, own: Profile, accepted: AcceptedAccounts = False) -> None:
    """Raise MosixError unless `node`, whose profile is `own`, can run the process that `home` offers."""
    if why := await obstacle_to_offer(offer, home, node, own, accepted):
        raise Incompatible(offer.get("pid"), node, why)


async def obstacle_to_offer(
    offer: dict[str, Any], home: int, node: int, own: Profile, accepted: AcceptedAccounts
) -> str:
    """Return why `node` cannot run what `home` offers, or "".  Raises MosixError if the offer is malformed."""
    protocol = offer.get("protocol")
    if not isinstance(protocol, int):
        raise MosixError("bad-request", "The offer names no valid protocol.", 255)
    if protocol == PREVIOUS_PROTOCOL and home == node:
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
    if not why and home != node:
        why = await asyncio.to_thread(account_conflict, conditions.users, home, node, accepted)
    return why


async def other_accounts(offer: dict[str, Any], accepted: AcceptedAccounts) -> tuple[str, ...]:
    """For an admitted offer: both names of each of its uids that belongs to another account here."""
    if not accepted or offer.get("protocol") != PROTOCOL:
        return ()
    shared = await asyncio.to_thread(_shared_uids, msgspec.convert(offer, _Conditions).users)
    return tuple(name for names in shared.values() for name in names)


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


def account_conflict(users: OfferedUsers, home: int, node: int, accepted: AcceptedAccounts) -> str:
    """Return the reason to refuse if a uid belongs to another account here that is not `accepted`, otherwise "".

    A guest keeps its uids, so the local owner of such a uid could signal it and read its files at home.
    """
    for uid, (name, local_name) in _shared_uids(users).items():
        if not accepts(accepted, (name, local_name)):
            at_home = f"is {name}" if name else "has no name"
            return (
                f"uid {uid} {at_home} on node {home} but is {local_name} on node {node}; "
                "give each user the same uid on all nodes, run 'mosctl accounts' as root, "
                f"or set [migration] accept_other_accounts on node {node}"
            )
    return ""


def _shared_uids(users: OfferedUsers) -> dict[int, tuple[str, str]]:
    """The name at home and the name here of each uid for which they differ.  Blocks on the name service."""
    return {uid: (name, local) for uid, name in users if (local := account_name(uid)) not in (name, "")}
