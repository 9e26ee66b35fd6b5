"""Reserves a place on a node: sends the offer, and gets the ports of the guest shim that the node starts.

Every offer is sent by the home shim, through `reserve`.
"""

import asyncio
import contextlib
import secrets
import time
from collections.abc import AsyncIterator
from typing import Final

import msgspec

from migrated.core.compatibility import PROTOCOL, clock_obstacle
from migrated.core.errors import Incompatible, ProcessGone
from migrated.core.hints import Hints
from migrated.home.state import HomeSpec, HomeState
from migrated.linux.credentials import account_name
from migrated.memory.layout import can_be_streamed, is_small
from migrated.probe.status import ProcessStatus, children, descendants, read_facts
from migrated.probe.tree_memory import used_bytes
from migrated.ptrace.guard_regions import read_guards
from migrated.wire.link import connect
from migrated.wire.messages import Hello, Refuse
from migrated.wire.offer import GuestOffer, Ports, Reservation
from migrated.wire.requests import Destination
from omprotocol.errors import MosixError
from omprotocol.peer import call
from omprotocol.timeouts import scaled

OFFER_TIMEOUT_S: Final = scaled(10.0)
_CANCEL_TIMEOUT_S: Final = scaled(1.0)


def reserve(
    spec: HomeSpec,
    facts: ProcessStatus,
    hints: Hints,
    destination: Destination,
    *,
    pages_from: int = 0,
    streamed: bool = False,
    may_precopy: bool = False,
) -> asyncio.Future[Reservation]:
    """Ask the node to take the process.  `pages_from` is the node that will send the memory, 0 for this one.

    The offer is sent at once, by a thread, so it proceeds while the caller blocks the loop.  The future raises the
    node's refusal as a MosixError, PeerUnreachable or PeerRefused.
    """

    def ask() -> Reservation:
        offer = GuestOffer(
            protocol=PROTOCOL,
            profile=spec.profile,
            waived=(*spec.waived, *destination.waived),
            users=_users(facts),
            guard_regions=_has_guard_regions(facts.pid),
            migration_id=secrets.token_hex(16),
            token=secrets.token_hex(16),
            pages_from=pages_from or spec.node,
            pid=facts.pid,
            uid=facts.uid,
            command=facts.comm,
            rss_bytes=max(facts.memory_bytes, 0 if pages_from else used_bytes(facts.pid)),
            hints=hints,
            streamed=streamed,
            may_precopy=may_precopy,
            silence_s=spec.lease_s + spec.grace_s,
        )
        return asyncio.run(_send(spec, offer, destination))

    return asyncio.get_running_loop().run_in_executor(None, ask)


async def _send(spec: HomeSpec, offer: GuestOffer, destination: Destination) -> Reservation:
    where = destination.address, destination.port, spec.identity, destination.node
    asked_s = time.time()
    answer = await call(*where, "guest-offer", msgspec.to_builtins(offer), timeout_s=OFFER_TIMEOUT_S)
    try:
        ports = msgspec.convert(answer, Ports)
    except msgspec.ValidationError:
        raise MosixError("bad-message", "The other node answered the offer with no usable ports.") from None
    hello = Hello(migration_id=offer.migration_id, token=offer.token, protocol=PROTOCOL)
    made = Reservation(destination, hello, ports, offer.streamed, offer.may_precopy, spec.compress_memory)
    async with cancelling_on_failure(spec, made):
        if why := clock_obstacle(destination.node, asked_s, ports.time_s, time.time()):
            raise Incompatible(offer.pid, destination.node, why)
    return made


def _users(facts: ProcessStatus) -> list[tuple[int, str]]:
    """Every user id of the process and its descendants, with its name.  May block on the name service."""
    uids = set(facts.uids)
    for pid in descendants(facts.pid):
        with contextlib.suppress(ProcessGone):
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
async def offering_early(home: HomeState, destination: Destination) -> AsyncIterator[None]:
    """Around a move out: offer a process without children at once, so that the host starts up during the survey.

    The first attempt finds the reservation in `home.request`.  A MosixError inside the context cancels it.
    """
    if children(home.pid):
        yield
        return
    facts = read_facts(home.pid)
    streamed, is_large = can_be_streamed([facts]), not is_small([facts])
    early = reserve(home.spec, facts, home.request.hints, destination, streamed=streamed, may_precopy=is_large)
    home.request.early_reservation = early
    try:
        yield
    except MosixError:
        # Errors are harmless: an unreachable guest shim times out, and one that was used no longer listens.
        with contextlib.suppress(MosixError, OSError):
            if not early.cancelled():
                await _cancel(home.spec, await early)
        raise
    finally:
        home.request.early_reservation = None
        early.cancel()


@contextlib.asynccontextmanager
async def cancelling_on_failure(spec: HomeSpec, reservation: Reservation) -> AsyncIterator[None]:
    """Cancel a reservation that is not used yet, so that the node frees what the rounds have sent."""
    try:
        yield
    except MosixError, OSError:
        with contextlib.suppress(MosixError, TimeoutError):  # an unreachable guest shim times out
            await _cancel(spec, reservation)
        raise


async def _cancel(spec: HomeSpec, reservation: Reservation) -> None:
    there = reservation.destination
    async with asyncio.timeout(_CANCEL_TIMEOUT_S):
        link = await connect(
            there.address, reservation.ports.control, spec.identity, there.node, reservation.hello, None
        )
        link.post(Refuse())
        await link.finish(_CANCEL_TIMEOUT_S)
