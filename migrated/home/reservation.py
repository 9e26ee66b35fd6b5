"""Reserves a place on a node: sends the offer, and gets the ports of the guest shim that the node starts.

For the first move of a single process the daemon sends the offer, so that both shims start in parallel, and passes the
answer to the home shim.  For all other moves the home shim sends it.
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
from migrated.memory.layout import can_be_streamed, is_small
from migrated.probe.status import ProcessStatus, ProcessVanished, descendants, read_facts
from migrated.ptrace.guard_regions import read_guards
from migrated.wire.link import connect
from migrated.wire.messages import Hello, Refuse
from omprotocol.errors import MosixError
from omprotocol.peer import call
from omprotocol.timeouts import scaled

OFFER_TIMEOUT_S: Final = scaled(10.0)
_CANCEL_TIMEOUT_S: Final = scaled(1.0)
_Port = Annotated[int, msgspec.Meta(gt=0, lt=65536)]


class Ports(msgspec.Struct, frozen=True):
    """The ports on which a guest shim listens."""

    control: _Port
    pages: _Port
    files: _Port


class Reservation(msgspec.Struct, frozen=True):
    """An accepted offer: a guest shim waits 30 seconds for a connection that sends `hello`.

    `streamed`: the memory goes by the page stream (`migrated.memory.stream`) and not through CRIU's images.
    `may_precopy`: rounds of pre-copy may come first.
    """

    destination: Destination
    hello: Hello
    ports: Ports
    root: str
    streamed: bool
    may_precopy: bool = False


async def reserve(
    spec: HomeSpec,
    facts: ProcessStatus,
    hints: dict[str, Any],
    destination: Destination,
    *,
    root: str = "mfs",
    pages_from: int = 0,
    streamed: bool = False,
    may_precopy: bool = False,
) -> Reservation:
    """Ask the node to take the process.  `pages_from` is the node that will send the memory, 0 for this one.

    Raises the node's refusal as a MosixError, PeerUnreachable or PeerRefused.
    """
    hello = Hello(migration_id=secrets.token_hex(16), token=secrets.token_hex(16), protocol=PROTOCOL)
    offer = {
        "protocol": PROTOCOL,
        "profile": msgspec.to_builtins(spec.profile),
        "waived": spec.waived,
        "users": await asyncio.to_thread(_users, facts),
        "guard_regions": await asyncio.to_thread(_has_guard_regions, facts.pid),
        "migration_id": hello.migration_id,
        "token": hello.token,
        "root": root,
        "pages_from": pages_from or spec.node,
        "pid": facts.pid,
        "uid": facts.uid,
        "command": facts.comm,
        "rss_bytes": facts.rss_bytes,
        "hints": hints,
        "streamed": streamed,
        "may_precopy": may_precopy,
        "silence_s": spec.lease_s + spec.grace_s,
    }
    where = destination.address, destination.port, spec.identity, destination.node
    answer = await call(*where, "guest-offer", offer, timeout_s=OFFER_TIMEOUT_S)
    if answer.get("protocol") != PROTOCOL:  # a node of FIRST_PROTOCOL accepts any offer
        why = protocol_obstacle(spec.node, PROTOCOL, destination.node, FIRST_PROTOCOL)
        raise Incompatible(facts.pid, destination.node, why)
    try:
        return Reservation(destination, hello, msgspec.convert(answer, Ports), root, streamed, may_precopy)
    except msgspec.ValidationError:
        raise MosixError("bad-message", "The other node answered the offer with no usable ports.") from None


def _users(facts: ProcessStatus) -> list[tuple[int, str]]:
    """Every user id of the process and its descendants, with its name.  May block on the name service."""
    uids = set(facts.uids)
    for pid in descendants(facts.pid):
        with contextlib.suppress(ProcessVanished):
            uids.update(read_facts(pid).uids)
    return [(uid, account_name(uid)) for uid in sorted(uids)]


def _has_guard_regions(root: int) -> bool:
    """Whether the process or a descendant has guard regions.  Walks their page tables."""
    for pid in (root, *descendants(root)):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it has ended
            if read_guards(pid):
                return True
    return False


@contextlib.asynccontextmanager
async def reserving(
    spec: HomeSpec, facts: ProcessStatus, hints: dict[str, Any], destination: Destination
) -> AsyncIterator[asyncio.Task[dict[str, Any]]]:
    """In the daemon: send the offer in the background.  The task's result is for `reservation_from_reply`.

    A MosixError inside the context cancels the reservation.
    """

    async def ask() -> dict[str, Any]:
        try:
            streamed, is_large = can_be_streamed([facts]), not is_small([facts])
            reservation = await reserve(spec, facts, hints, destination, streamed=streamed, may_precopy=is_large)
        except MosixError as error:
            return {"refusal": error.to_wire()}
        return {"booking": msgspec.to_builtins(reservation)}

    asking = asyncio.create_task(ask(), name=f"offer to node {destination.node}")
    try:
        yield asking
    except MosixError:
        # Errors are harmless: an unreachable guest shim times out, and one that was used no longer listens.
        with contextlib.suppress(MosixError, TimeoutError):
            await _cancel(spec, reservation_from_reply(await asking))
        raise
    finally:
        asking.cancel()
        await asyncio.wait({asking})


@contextlib.asynccontextmanager
async def cancelling_on_failure(spec: HomeSpec, reservation: Reservation) -> AsyncIterator[None]:
    """Cancel a reservation that is not used yet, so that the node frees what the rounds have sent."""
    try:
        yield
    except (MosixError, OSError):
        with contextlib.suppress(MosixError, TimeoutError):  # an unreachable guest shim times out
            await _cancel(spec, reservation)
        raise


def reservation_from_reply(reply: dict[str, Any]) -> Reservation:
    """Decode the reservation that the daemon has made, or raise the error that `reserve` raised there."""
    if "refusal" in reply:
        raise MosixError.from_wire(reply["refusal"])
    return msgspec.convert(reply["booking"], Reservation)


async def _cancel(spec: HomeSpec, reservation: Reservation) -> None:
    there = reservation.destination
    async with asyncio.timeout(_CANCEL_TIMEOUT_S):
        link = await connect(
            there.address, reservation.ports.control, spec.identity, there.node, reservation.hello, None
        )
        link.post(Refuse())
        await link.finish(_CANCEL_TIMEOUT_S)
