"""The second step of an arrival: waits at the post-restore barrier for home's commit, and then starts the body.

A host never starts a body on its own.  See docs/dev/commit-protocol.md.
"""

import asyncio
import os
from collections.abc import Awaitable, Coroutine
from typing import Any

from migrated.core.lease import GuestLease, LeaseAction
from migrated.guest.body import BodyMaker
from migrated.guest.connections import GIVEN_UP, until_given_up
from migrated.guest.migrate_in import in_background
from migrated.guest.state import BARRIER_TIMEOUT_S, GuestState
from migrated.guest.syscall_dispatch import GuestCalls
from migrated.jail.guest_records import write_guest
from migrated.linux.clock import now
from migrated.probe.progress import unless_stalled
from migrated.resources.interface.guest_side import Arrival
from migrated.wire.link import LinkLost
from migrated.wire.messages import AtBarrier, Go, Message, Running

_WATCH_S = 0.5


async def wait_for_commit(guest: GuestState, arrival: Arrival, decision: Awaitable[Message]) -> GuestLease | None:
    """Tell home that the body is complete, and return its first lease; None if it must not run.

    Raises LinkLost, TimeoutError.
    """
    await guest.at("guest-gate")
    ready_at_s = now()
    await guest.link.send(AtBarrier(arrival.streamed_bytes))
    async with asyncio.timeout(BARRIER_TIMEOUT_S):
        go = await decision
    if not isinstance(go, Go):
        return None
    await guest.at("guest-go")
    lease = GuestLease(ready_at_s, go.lease_s, go.grace_s)
    return lease if lease.standing(now()) is LeaseAction.RUN else None  # home may have given an old copy up


async def start_body(guest: GuestState, calls: GuestCalls, maker: BodyMaker, arrival: Arrival) -> None:
    """After the commit: record that the body has run, start it, and tell home.

    Raises MosixError, OSError, TimeoutError.
    """
    write_guest(guest.directory, guest.spec, os.getpid(), guest.body)
    (guest.directory / "ran").touch()
    await guest.at("guest-ran")
    calls.begin_recalls()
    async with unless_stalled(guest.work):
        await maker.start(arrival)
    guest.body_started()
    await guest.at("guest-running")
    await guest.link.send(Running())


async def unless_given_up(guest: GuestState, start: Coroutine[Any, Any, None]) -> None:
    """Wait for `start`, during which nothing receives from the link.  Raises LinkLost once home has revoked the commit.

    The lease cannot tell: home keeps a body that has had an effect, however long its start takes.
    """

    async def watch() -> None:
        while guest.link.is_connected:
            await asyncio.sleep(_WATCH_S)
        await until_given_up(guest.spec)

    async with in_background(start) as starting, in_background(watch()) as watching:
        await asyncio.wait({starting, watching}, return_when=asyncio.FIRST_COMPLETED)
        if not starting.done():
            await watching
            raise LinkLost(GIVEN_UP)
        await starting
