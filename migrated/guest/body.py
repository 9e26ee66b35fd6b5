"""The first step of an arrival: starts the jail, and has a body made in it that waits for home's commit.

Where the body comes from is the business of a `BodyMaker`: CRIU's restore (restore.py), or a fork in a standing jail
(standing/fork.py).  Nothing here lets it run; see commit.py.
"""

import abc

from migrated.guest.state import GuestState
from migrated.guest.syscall_dispatch import GuestCalls
from migrated.jail.events import JailEventQueue
from migrated.jail.interface import TreeJail
from migrated.resources.interface.guest_side import Arrival, GuestSide


class BodyMaker(abc.ABC):
    """One way to get a body into a jail.  The methods are called in this order.

    Up to `check` they may raise MosixError, OSError, ValueError, KeyError and TimeoutError, which fail the arrival.
    """

    job = 0
    """The number by which the FUSE proxy knows a placed job."""

    def received_bytes(self) -> int:
        """A Gauge of what has come for the body, other than by the link."""
        return 0

    @abc.abstractmethod
    def create_sides(self, arrival: Arrival) -> list[GuestSide]:
        """The sides of the resource kinds that serve such a body."""

    @abc.abstractmethod
    def start_jail(self, arrival: Arrival) -> TreeJail:
        """Have the jail built that `arrival.needs` describes.  Does not wait for that."""

    async def receive(self, arrival: Arrival) -> None:
        """Read from the link what home sends after Prepare.  The jail is being built meanwhile."""
        return

    @abc.abstractmethod
    async def make(self, arrival: Arrival, calls: GuestCalls) -> None:
        """Make a body that has not run, with the relays as its descriptors, and set `arrival.host_pids`."""

    def check(self, arrival: Arrival) -> None:
        """Raise if the body, which is complete, must not run."""
        return

    @abc.abstractmethod
    async def start(self, arrival: Arrival) -> None:
        """Home has committed: let the body run."""

    async def free(self) -> None:
        """The body runs: free what it was made from."""
        return

    def close(self) -> None:
        """Release everything, after any of the steps.  The jail is gone."""
        return


def begin_body(guest: GuestState, calls: GuestCalls, maker: BodyMaker, arrival: Arrival) -> None:
    """Create the sides of the resource kinds, and start the jail.  Raises what they and the maker raise."""
    prepare = arrival.prepare
    guest.affinities = {tid: one.processors for tid, one in prepare.attributes.items()}
    guest.kinds = maker.create_sides(arrival)
    guest.watched_memory = arrival.needs.watched_memory
    for spec in prepare.relays:
        if not any(spec.kind in kind.relayed for kind in guest.kinds):
            raise ValueError(f"no relay for a {spec.kind}")
    guest.started_jail = maker.start_jail(arrival)
    guest.started_events = JailEventQueue(guest.jail, lambda jail: guest.root.mounted(jail.init_pid), calls.listen)


async def complete_body(guest: GuestState, calls: GuestCalls, maker: BodyMaker, arrival: Arrival) -> None:
    """Make the body, and show it to the resource kinds.  Raises what they and the maker raise."""
    await maker.make(arrival, calls)
    maker.check(arrival)
    guest.body = arrival.host_pids[guest.spec.pid]
    if guest.root.roots is not None:
        guest.root.roots.add(guest.body, maker.job)
    guest.descendants.take(guest.jail, arrival.prepare.members, arrival.host_pids)
    for kind in guest.kinds:
        kind.at_barrier(arrival)
    for relay in guest.relays:
        relay.begin()
    if arrival.tasks:
        await arrival.tasks[-1]
