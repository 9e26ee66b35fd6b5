"""The first step of an arrival: builds the jail, and has a body made in it that waits at the post-restore barrier.

Where the body comes from is the business of a `BodyMaker`.  Nothing here lets it run; see commit.py.
"""

from __future__ import annotations

import abc
import asyncio

from migrated.guest.before_resume import needs_adjusting
from migrated.guest.migrate_in import while_linked
from migrated.guest.spec import jail_spec
from migrated.guest.stall import unless_stalled
from migrated.guest.state import GuestState
from migrated.guest.syscall_dispatch import GuestCalls
from migrated.jail.events import JailEventQueue
from migrated.jail.jail import Jail
from migrated.jail.messages import (
    JailReady,
)
from migrated.registry.table import RESOURCES
from migrated.resources.interface.guest_side import Arrival
from migrated.wire.messages import Message, Prepare


class BodyMaker(abc.ABC):
    """One way to get a body into a jail.  The methods are called in this order.

    Up to `check` they may raise MosixError, OSError, ValueError, KeyError and TimeoutError, which fail the move.
    """

    async def receive(self, arrival: Arrival) -> None:
        """Read from the link what home sends after Prepare.  The jail is being built meanwhile."""
        return

    async def wait_for_input(self) -> None:
        """Wait for what `make` needs and does not come by the link."""
        return

    @abc.abstractmethod
    async def make(self, arrival: Arrival) -> None:
        """Make a body that has not run, with the relays as its descriptors, and set `arrival.host_pids`."""

    def check(self, arrival: Arrival) -> None:
        """Raise if the body, which is complete, must not run."""
        return

    @abc.abstractmethod
    async def start(self) -> None:
        """Home has committed: let the body run, or leave it frozen if the jail `starts_frozen`."""

    async def free(self) -> None:
        """The body runs: free what it was made from."""
        return

    def close(self) -> None:
        """Release everything, after any of the steps.  The jail is gone."""
        return


async def make_body(
    guest: GuestState, calls: GuestCalls, maker: BodyMaker, prepare: Prepare
) -> tuple[Arrival, asyncio.Task[Message]]:
    """Make the body that `prepare` describes.  Returns the arrival, and a task that receives home's decision.

    Raises what the maker and the resource kinds raise, and LinkLost if home gives up.
    """
    built = asyncio.create_task(guest.expect(JailReady), name="jail built")
    arrival = Arrival(prepare, [built])
    try:
        _start_jail(guest, calls, arrival)
        await maker.receive(arrival)
        return arrival, await while_linked(guest.link, _complete(guest, calls, maker, arrival))
    finally:
        for task in arrival.tasks:
            task.cancel()
        await asyncio.gather(*arrival.tasks, return_exceptions=True)


def _start_jail(guest: GuestState, calls: GuestCalls, arrival: Arrival) -> None:
    prepare, needs, root = arrival.prepare, arrival.needs, guest.root
    if unknown := {spec.kind for spec in prepare.relays}.difference(*(one.guest.relayed for one in RESOURCES)):
        raise ValueError(f"no relay for a {min(unknown)}")
    guest.home_revision = prepare.revision
    guest.affinities = {tid: one.processors for tid, one in prepare.attributes.items()}
    needs.adjusting = needs_adjusting(prepare) or prepare.is_traced
    needs.intercepts_ptrace = prepare.is_traced
    guest.kinds = [resource.guest(guest, arrival) for resource in RESOURCES]
    spec = jail_spec(guest.spec, prepare.jail, needs, str(guest.directory / "jail"), str(guest.images))
    guest.started_jail = Jail.start(spec, root.device, needs.terminal_fd, init=root.init)
    root.close_device()
    guest.started_events = JailEventQueue(guest.jail, lambda jail: root.mounted(jail.init_pid), calls.listen)


async def _complete(guest: GuestState, calls: GuestCalls, maker: BodyMaker, arrival: Arrival) -> None:
    await unless_stalled(_make(guest, calls, maker, arrival))
    await guest.at("guest-made")
    maker.check(arrival)
    guest.body = arrival.host_pids[guest.spec.pid]
    guest.descendants.take(guest.jail, arrival.prepare.members, arrival.host_pids)
    for kind in guest.kinds:
        kind.at_barrier(arrival)
    for relay in guest.relays:
        relay.begin()
    await arrival.tasks[-1]
    guest.link.updates = guest.updates


async def _make(guest: GuestState, calls: GuestCalls, maker: BodyMaker, arrival: Arrival) -> None:
    await maker.wait_for_input()
    await arrival.tasks[0]
    await calls.cover_home_mounts()
    for kind in guest.kinds:
        await kind.before_body(arrival)
    await maker.make(arrival)
    await arrival.tasks[-1]
