"""The guest shim: one helper process per guest, which outlives its node's daemon.

It owns the jail, the host's ends of the relays and the lease, and takes the guest through three steps: a body is made
(body.py), home commits and the body starts (commit.py), and the running guest is served (supervise.py).
"""

import asyncio
import errno
import logging
import socket

from migrated.core.lease import GuestLease, renew_after_s
from migrated.core.reasons.staying import Why
from migrated.core.refusals import listed
from migrated.guest.body import BodyMaker, begin_body, complete_body
from migrated.guest.commit import start_body, unless_given_up, wait_for_commit
from migrated.guest.connections import until_given_up
from migrated.guest.departures import GuestDepartures
from migrated.guest.lease import LeaseKeeper
from migrated.guest.migrate_in import in_background, next_order, send_heartbeats, until_hung_up, while_linked
from migrated.guest.state import GuestState
from migrated.guest.supervise import GuestSupervisor
from migrated.guest.syscall_dispatch import GuestCalls
from migrated.jail.messages import JailReady
from migrated.mfs.client.held_requests import HeldRequests
from migrated.probe.progress import Gauge, unless_stalled
from migrated.resources.interface.errors import Stays
from migrated.resources.interface.guest_side import Arrival
from migrated.wire.link import Link, ReservationCancelled
from migrated.wire.messages import (
    Failed,
    Message,
    Prepare,
)
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
TOO_SLOW = "it took too long"
_CLOSE_TIMEOUT_S = scaled(3.0)
_ABANDONED_S = scaled(180.0)
"""Home gives a stalled move up.  This limit is for a home that is stuck itself, and allows for a long dump there."""


class GuestShim:
    """Makes, supervises and finally removes one guest on this node.  `pages`: the listener of its port for pages."""

    def __init__(self, guest: GuestState, maker: BodyMaker, pages: socket.socket) -> None:
        self._guest = guest
        self._maker = maker
        self._calls = GuestCalls(guest)
        self.departures = GuestDepartures(guest, self._calls, pages)
        self._gauges: list[Gauge] = [guest.work, maker.received_bytes, lambda: guest.link.bytes_received]
        self._has_arrived = self._needs_second_mount = False

    async def run(self) -> None:
        """Serve the guest from home's first message to its end, and then clean up."""
        spec, link = self._guest.spec, self._guest.link
        if (held := self._guest.root.held) is not None:
            asyncio.get_running_loop().add_reader(held.shims_end, self._recall_held, held)
        try:
            async with in_background(send_heartbeats(link, *self._gauges)):
                lease = await self._arrive()
            if lease is not None:
                await self._serve(lease)
        except (MosixError, OSError, TimeoutError) as error:
            level = logging.DEBUG if isinstance(error, ReservationCancelled) else logging.WARNING
            _log.log(level, "guest.home_lost", extra={"pid": spec.pid, "home": spec.home, "why": str(error)})
        finally:
            self._clean_up()
            await link.finish(_CLOSE_TIMEOUT_S)

    async def _arrive(self) -> GuestLease | None:
        """Make the body, and start it if home commits.  Returns its lease if it runs."""
        guest, spec, link = self._guest, self._guest.spec, self._guest.link
        if spec.home == spec.node:  # see PREVIOUS_PROTOCOL
            await self._refuse(Failed(f"Process {spec.pid} can come home only in place, and goes on where it is."))
            return None
        async with unless_stalled(*self._gauges, limit_s=_ABANDONED_S):
            prepare = await next_order(link, Prepare, guest.images)
        await guest.at("guest-prepare")
        try:
            async with unless_stalled(*self._gauges, limit_s=_ABANDONED_S):
                arrival, decision = await self._make_body(prepare)
        except (MosixError, OSError, ValueError, KeyError, TimeoutError) as error:
            cause = Stays(Why.TWO_MOUNTS()) if self._needs_second_mount else error
            why = f"Node {spec.node} could not restore process {spec.pid}: {str(cause) or TOO_SLOW}"
            if isinstance(cause, Stays) and (advice := listed(cause.causes).advice):
                why = f"{why}. It keeps running where it is. {advice}"
            await self._refuse(Failed.by(cause, why))
            return None
        self._has_arrived = True
        lease = await wait_for_commit(guest, arrival, decision)
        if lease is not None:
            assert isinstance(link, Link)
            link.survive_outages(lambda: until_given_up(spec))
            await unless_given_up(guest, start_body(guest, self._calls, self._maker, arrival))
        return lease

    async def _refuse(self, failed: Failed) -> None:
        await self._guest.link.send(failed)
        await until_hung_up(self._guest.link, _CLOSE_TIMEOUT_S)

    async def _make_body(self, prepare: Prepare) -> tuple[Arrival, asyncio.Task[Message]]:
        """Make the body that `prepare` describes.  Returns the arrival, and a task that receives home's decision.

        Raises what the maker and the resource kinds raise, and LinkLost if home gives up.
        """
        guest, calls, maker = self._guest, self._calls, self._maker

        async def jail_built() -> None:
            await guest.expect(JailReady)
            await calls.cover_home_mounts()

        async def make() -> None:
            await complete_body(guest, calls, maker, arrival)
            await calls.cover_proc()

        arrival = Arrival(prepare, [asyncio.create_task(jail_built(), name="jail built")])
        try:
            begin_body(guest, calls, maker, arrival)
            await maker.receive(arrival)
            decision = await while_linked(guest.link, make())
        finally:
            for task in arrival.tasks:
                task.cancel()
            await asyncio.gather(*arrival.tasks, return_exceptions=True)
        guest.link.updates = guest.updates
        return arrival, decision

    async def _serve(self, lease: GuestLease) -> None:
        """The body is frozen when the lease lapses.  The link is closed after the grace time, which ends the guest."""
        guest, departures = self._guest, self.departures
        keeper = LeaseKeeper(guest.spec.pid, lease, guest.link, departures.lease_lapsed, departures.lease_renewed)
        supervisor = GuestSupervisor(guest, departures, keeper.granted)

        def tick() -> bool:
            guest.idle.check(guest.threads, renew_after_s(lease.lease_s))
            return supervisor.tick()

        async with (
            in_background(self._maker.free()),
            in_background(keeper.run(tick)),
            in_background(guest.descendants.watch(guest.link.post, guest.idle)),
        ):
            await supervisor.run()

    def _recall_held(self, held: HeldRequests) -> None:
        for request in held.take():
            if not (self._has_arrived and self._guest.recall_for(request)):
                self._needs_second_mount = True
                request.end(errno.EREMOTE)

    def _clean_up(self) -> None:
        guest = self._guest
        guest.root.end()  # first: a dying process closes its files, and the FUSE proxy would wait for home
        self.departures.kill_captured()
        if guest.tracing is not None:
            guest.tracing.reap_in_background()
        guest.kill_jail()
        self._calls.close()
        self._maker.close()
        self.departures.rounds.end()
        guest.idle.end()
        guest.descendants.close()
        guest.cleanup.close()
        guest.relays.close()
