"""Asking a node for a place for a body: the offer, and the ports of the guest shim that it starts.

For the first move of a single process the daemon asks, so that both shims start at the same time, and tells the home
shim the answer when it has come.  For all other moves the home shim asks itself.
"""

from __future__ import annotations

import asyncio
import contextlib
import secrets
from collections.abc import AsyncIterator
from typing import Annotated, Any, Final

import msgspec

from migrated.core.compatibility import FIRST_PROTOCOL, PROTOCOL, protocol_obstacle
from migrated.core.errors import Incompatible
from migrated.home.state import Destination, HomeSpec
from migrated.linux.credentials import account_name
from migrated.probe.status import ProcessFacts, ProcessVanished, descendants, read_facts
from migrated.ptrace.guard_regions import read_guards
from migrated.wire.link import connect
from migrated.wire.messages import Hello, Refuse
from omprotocol.errors import MosixError
from omprotocol.peer import call
from omprotocol.timeouts import scaled

OFFER_TIMEOUT_S: Final = scaled(10.0)
_CALL_OFF_TIMEOUT_S: Final = scaled(1.0)
_IMAGED_LIMIT_BYTES: Final = 16 << 20
_Port = Annotated[int, msgspec.Meta(gt=0, lt=65536)]


class Ports(msgspec.Struct, frozen=True):
    """Those of a guest shim."""

    control: _Port
    pages: _Port
    files: _Port


class Booking(msgspec.Struct, frozen=True):
    """A guest shim that waits, for half a minute, for who says `hello`.  `streamed`: see guest_memory."""

    destination: Destination
    hello: Hello
    ports: Ports
    root: str
    streamed: bool


def can_be_streamed(facts: ProcessFacts) -> bool:
    """Whether next to all of the memory of a process without children can be left in it by the dump."""
    return facts.shared_bytes + facts.locked_bytes <= _IMAGED_LIMIT_BYTES


async def book(
    home: HomeSpec,
    facts: ProcessFacts,
    hints: dict[str, Any],
    destination: Destination,
    *,
    root: str = "mfs",
    pages_from: int = 0,
    streamed: bool = False,
) -> Booking:
    """Ask the node to take the process.  `pages_from` is the node that will send the memory, 0 for this one.

    Raises MosixError as the node refuses, PeerUnreachable, PeerRefused.
    """
    hello = Hello(migration_id=secrets.token_hex(16), token=secrets.token_hex(16), protocol=PROTOCOL)
    offer = {
        "protocol": PROTOCOL,
        "profile": msgspec.to_builtins(home.profile),
        "waived": home.waived,
        "users": await asyncio.to_thread(_users, facts),
        "guard_regions": await asyncio.to_thread(_has_guard_regions, facts.pid),
        "migration_id": hello.migration_id,
        "token": hello.token,
        "root": root,
        "pages_from": pages_from or home.node,
        "pid": facts.pid,
        "uid": facts.uid,
        "command": facts.comm,
        "rss_bytes": facts.rss_bytes,
        "hints": hints,
        "streamed": streamed,
        "silence_s": home.lease_s + home.grace_s,
    }
    where = destination.address, destination.port, home.identity, destination.node
    answer = await call(*where, "guest-offer", offer, timeout_s=OFFER_TIMEOUT_S)
    if answer.get("protocol") != PROTOCOL:  # a node of FIRST_PROTOCOL accepts any offer
        why = protocol_obstacle(home.node, PROTOCOL, destination.node, FIRST_PROTOCOL)
        raise Incompatible(facts.pid, destination.node, why)
    try:
        return Booking(destination, hello, msgspec.convert(answer, Ports), root, streamed)
    except msgspec.ValidationError:
        raise MosixError("bad-message", "The other node answered the offer with no usable ports.") from None


def _users(facts: ProcessFacts) -> list[tuple[int, str]]:
    """Every user id of the process and its descendants, with its name.  May block on the name service."""
    uids = set(facts.uids)
    for pid in descendants(facts.pid):
        with contextlib.suppress(ProcessVanished):
            uids.update(read_facts(pid).uids)
    return [(uid, account_name(uid)) for uid in sorted(uids)]


def _has_guard_regions(root: int) -> bool:
    """Whether the process or a descendant has any.  Walks their page tables."""
    for pid in (root, *descendants(root)):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it has ended
            if read_guards(pid):
                return True
    return False


@contextlib.asynccontextmanager
async def booked_ahead(
    home: HomeSpec, facts: ProcessFacts, hints: dict[str, Any], destination: Destination
) -> AsyncIterator[asyncio.Task[dict[str, Any]]]:
    """In the daemon: book meanwhile; the result is for `as_told`.  After a MosixError the place is given back."""

    async def ask() -> dict[str, Any]:
        try:
            booking = await book(home, facts, hints, destination, streamed=can_be_streamed(facts))
        except MosixError as error:
            return {"refusal": error.to_wire()}
        return {"booking": msgspec.to_builtins(booking)}

    asking = asyncio.create_task(ask(), name=f"offer to node {destination.node}")
    try:
        yield asking
    except MosixError:
        # A guest shim that is not reached ends by itself, and one that was used listens no more.
        with contextlib.suppress(MosixError, TimeoutError):
            await _call_off(home, as_told(await asking))
        raise
    finally:
        asking.cancel()
        await asyncio.wait({asking})


def as_told(told: dict[str, Any]) -> Booking:
    """What the daemon has booked.  Raises what `book` has raised there."""
    if "refusal" in told:
        raise MosixError.from_wire(told["refusal"])
    return msgspec.convert(told["booking"], Booking)


async def _call_off(home: HomeSpec, booking: Booking) -> None:
    there = booking.destination
    async with asyncio.timeout(_CALL_OFF_TIMEOUT_S):
        link = await connect(there.address, booking.ports.control, home.identity, there.node, booking.hello, None)
        link.post(Refuse())
        await link.finish(_CALL_OFF_TIMEOUT_S)
