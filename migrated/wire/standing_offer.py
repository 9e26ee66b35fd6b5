"""A placer's request that a node keep a standing jail, and what that node's daemon tells the new standing shim."""

import asyncio
import secrets
import time
from typing import Final

import msgspec

from migrated.catch.description import JobOwner
from migrated.core.compatibility import PROTOCOL, Profile, clock_obstacle
from migrated.linux.credentials import account_name
from migrated.wire.messages import Hello
from migrated.wire.offer import Ports, Reservation
from migrated.wire.requests import Destination
from migrated.wire.standing_requests import PlacerSpec
from omprotocol.certificates import Identity
from omprotocol.errors import MosixError
from omprotocol.peer import call
from omprotocol.timeouts import scaled

STANDING_VERB: Final = "standing-offer"
_TIMEOUT_S: Final = scaled(10.0)


class StandingOffer(msgspec.Struct, frozen=True, kw_only=True):
    """The arguments of the peer verb.  The fields that GuestOffer has too mean the same."""

    protocol: int
    profile: Profile
    waived: tuple[str, ...]
    users: list[tuple[int, str]]
    migration_id: str
    token: str
    owner: JobOwner
    silence_s: float


class StandingSpec(msgspec.Struct, frozen=True, kw_only=True):
    """What the host's daemon tells a new standing shim.  The fields that GuestSpec has too mean the same."""

    migration_id: str
    token: str
    protocol: int
    owner: JobOwner
    silence_s: float
    home: int
    home_address: str
    home_port: int
    node: int
    address: str
    ports: tuple[int, int]
    run_dir: str
    state_dir: str
    identity: Identity
    home_id: str = ""
    users: tuple[tuple[int, str], ...] = ()
    private_uid: int = 0


async def reserve_standing(spec: PlacerSpec, destination: Destination) -> Reservation:
    """In a placer: have the node start a standing shim.  Raises its refusal, PeerUnreachable or PeerRefused."""
    hello = Hello(migration_id=secrets.token_hex(16), token=secrets.token_hex(16), protocol=PROTOCOL)
    offer = StandingOffer(
        protocol=PROTOCOL,
        profile=spec.profile,
        waived=(*spec.waived, *destination.waived),
        users=[(spec.owner.uid, await asyncio.to_thread(account_name, spec.owner.uid))],
        migration_id=hello.migration_id,
        token=hello.token,
        owner=spec.owner,
        silence_s=spec.lease_s + spec.grace_s,
    )
    where = destination.address, destination.port, spec.identity, destination.node
    asked_s = time.time()
    answer = await call(*where, STANDING_VERB, msgspec.to_builtins(offer), timeout_s=_TIMEOUT_S)
    try:
        ports = msgspec.convert(answer, Ports)
    except msgspec.ValidationError:
        raise MosixError("bad-message", f"Node {destination.node} answered the offer with no usable ports.") from None
    if why := clock_obstacle(destination.node, asked_s, ports.time_s, time.time()):
        raise MosixError("incompatible", f"No program starts on node {destination.node}: {why}.", 255)
    return Reservation(destination, hello, ports, streamed=False)
