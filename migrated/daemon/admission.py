"""Checks whether this node can run an offered process: protocol, CRIU, processor, kernel and user accounts.

The checks run before a guest shim is started, and therefore before the process is frozen.
"""

import asyncio
from collections.abc import Mapping
from typing import Annotated, Any

import msgspec

from migrated.core.compatibility import PREVIOUS_PROTOCOL, PROTOCOL, Profile, obstacle, protocol_obstacle
from migrated.core.errors import Incompatible
from migrated.core.same_people import SamePeople
from migrated.daemon.guest_uids import NoUidForGuest, uid_for_guest
from migrated.linux import kernel_features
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


async def admit(offer: dict[str, Any], home: int, node: int, own: Profile, declared: SamePeople = False) -> int:
    """Raise MosixError unless `node`, whose profile is `own`, can run the process that `home` offers.

    Returns its private uid here, or 0 if it keeps its own.  `declared`: this node's `same_people`.
    """
    try:
        if not (why := obstacle_to_offer(offer, home, node, own)):
            return 0 if home == node else await private_uid_for(offer, node, declared)
    except NoUidForGuest as refusal:
        why = str(refusal)
    raise Incompatible(offer.get("pid"), node, why)


def obstacle_to_offer(offer: dict[str, Any], home: int, node: int, own: Profile) -> str:
    """Return why `node` cannot run the programs that `home` offers, or "".  Raises MosixError if that is malformed."""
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
    return why


async def private_uid_for(offer: dict[str, Any], node: int, declared: SamePeople) -> int:
    """`uid_for_guest` for an offer that has no obstacle.  Raises NoUidForGuest."""
    return await asyncio.to_thread(uid_for_guest, msgspec.convert(offer["users"], OfferedUsers), node, declared)


def offered_uids(offer: Mapping[str, Any]) -> list[object]:
    """Return the real, effective, saved and file system uids in an offer.  Tolerates a malformed offer."""
    users = offer.get("users")
    listed = [user[0] for user in users if isinstance(user, list) and user] if isinstance(users, list) else []
    return [offer.get("uid"), *listed]
