"""The guest shim: one helper process per guest, which outlives its node's daemon.

It owns the jail, the host's ends of the relays and the lease.  It never starts a copy on its own: it waits at the
post-restore barrier for home's Go, and kills the copy if none comes.  It freezes the body when the lease lapses, and
kills it after the grace time or when home has given it up.
"""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import socket
from pathlib import Path
from typing import Any

import msgspec

from migrated.core.compatibility import FIRST_PROTOCOL
from migrated.core.lease import GuestLease, LeaseAction
from migrated.deputy.renice import apply_settings
from migrated.guest.before_resume import adjust, needs_adjusting
from migrated.guest.descendants import GuestDescendants
from migrated.guest.dispatch import GuestDispatcher
from migrated.guest.exit_reports import report
from migrated.guest.lease import LeaseKeeper
from migrated.guest.migrate_back import GuestCapture
from migrated.guest.migrate_in import in_background, next_order, send_heartbeats, until_hung_up, while_linked
from migrated.guest.migrate_on import OnwardMove
from migrated.guest.precopy import GuestPrecopy
from migrated.guest.reconnect import until_given_up
from migrated.guest.root import GuestRoot
from migrated.guest.signal_delivery import pass_signal
from migrated.guest.spec import jail_spec
from migrated.guest.stall import unless_stalled
from migrated.guest.state import GuestState
from migrated.guest.syscall_dispatch import GuestCalls
from migrated.guest.usage import usage_of
from migrated.images.droppable import adapt_droppable
from migrated.images.pagemap import remove_pages
from migrated.jail.events import JailEvents
from migrated.jail.guest_records import GuestSpec, write_guest
from migrated.jail.jail import Jail
from migrated.linux.clock import now
from migrated.memory.receive import Memory
from migrated.probe.same_files import check_files
from migrated.ptrace.short_transfers import thaw_and_resume
from migrated.ptrace.vdso import complete_proxy
from migrated.resources.interface.errors import Stays
from migrated.resources.interface.guest_side import Arrival
from migrated.wire.fault_points import fault_point
from migrated.wire.link import Link, ReservationCancelled
from migrated.wire.memory_messages import InspectMemory, StartRounds
from migrated.wire.messages import (
    AtBarrier,
    BadMessage,
    Capture,
    Failed,
    Finish,
    Go,
    Images,
    LeaseGranted,
    Message,
    Orphaned,
    Prepare,
    Refuse,
    Resume,
    Resumed,
    Running,
    SendOn,
    Signal,
    WantPages,
)
from migrated.wire.recall_messages import RecallDeclined
from omprotocol.certificates import Identity
from omprotocol.errors import MosixError
from omprotocol.paths import Paths
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
TOO_SLOW = "it took too long"
PAGES_TIMEOUT_S = scaled(120.0)
BARRIER_TIMEOUT_S = scaled(30.0)
_CLOSE_TIMEOUT_S = scaled(3.0)


class GuestShim:
    """Restores, supervises and finally removes one guest on this node."""

    def __init__(
        self,
        spec: GuestSpec,
        identity: Identity,
        directory: Path,
        link: Link,
        root: GuestRoot,
        memory: Memory,
        pages: socket.socket,
    ) -> None:
        self._spec = spec
        self._identity = identity
        self._directory = directory
        self._images = directory / "images"
        self._link = link
        self._root = root
        self._memory = memory
        self._guest = GuestState(spec, link)
        self._lease = GuestLease(valid_from_s=now())
        self._keeper: LeaseKeeper | None = None
        self._descendants = GuestDescendants()
        self._calls = GuestCalls(self._guest)
        self._pages = pages
        self._rounds = GuestPrecopy(self._guest, self._calls, pages)
        self._freeing: asyncio.Task[None] | None = None
        self._captured: GuestCapture | None = None
        self._departing: OnwardMove | None = None
        self._orphaned = self._was_killed = False
        self._leaving: asyncio.Task[None] | None = None
        self._events: JailEvents | None = None

    async def run(self) -> None:
        """Serve the guest from home's first message to its end, and then clean up."""
        try:
            heartbeat = asyncio.create_task(send_heartbeats(self._link), name="signs of life")
            try:
                arrived = await self._arrive()
            finally:
                heartbeat.cancel()
            if arrived:
                await self._supervise()
        except (MosixError, OSError, TimeoutError) as error:
            level = logging.DEBUG if isinstance(error, ReservationCancelled) else logging.WARNING
            _log.log(
                level, "guest.home_lost", extra={"pid": self._spec.pid, "home": self._spec.home, "why": str(error)}
            )
        finally:
            self._clean_up()
            await self._link.finish(_CLOSE_TIMEOUT_S)

    async def _arrive(self) -> bool:
        """Restore up to the post-restore barrier and wait for home's decision.  Returns whether the body runs."""
        arrival = Arrival(await next_order(self._link, Prepare, self._images), str(self._images))
        await self._at("guest-prepare")
        try:
            self._start_jail(arrival)
            self._memory.begin(PAGES_TIMEOUT_S)
            async with (  # while home dumps
                in_background(self._expect("ready")) as built,
                in_background(self._configure(arrival, built)) as arrival.configured,
            ):
                await next_order(self._link, Images, self._images)
                adapt_droppable(arrival.images_dir)
                decision = await while_linked(self._link, self._restore(arrival, built))
            for pid in self._guest.jail.pids():
                complete_proxy(pid)
        except (MosixError, OSError, ValueError, KeyError, TimeoutError) as error:
            why = f"Node {self._spec.node} could not restore process {self._spec.pid}: {str(error) or TOO_SLOW}"
            await self._link.send(Failed.by(error, why))
            await until_hung_up(self._link, _CLOSE_TIMEOUT_S)
            return False
        return await self._wait_and_go(arrival, decision)

    async def _wait_and_go(self, arrival: Arrival, decision: asyncio.Task[Message]) -> bool:
        await self._at("guest-gate")
        ready_at_s = now()
        await self._link.send(AtBarrier(self._memory.streamed_bytes))
        async with asyncio.timeout(BARRIER_TIMEOUT_S):
            go = await decision
        if not isinstance(go, Go):
            return False
        await self._at("guest-go")
        self._lease = GuestLease(ready_at_s, go.lease_s, go.grace_s)
        if self._lease.standing(now()) is not LeaseAction.RUN:
            return False  # the order is too old: home may have given this copy up
        self._link.survive_outages(lambda: until_given_up(self._spec))
        write_guest(self._directory, self._spec, os.getpid(), self._guest.body)
        (self._directory / "ran").touch()
        await self._at("guest-ran")
        for kind in self._guest.kinds:
            kind.before_start(arrival)
        if self._spec.protocol > FIRST_PROTOCOL:
            self._calls.begin_recalls()
        self._guest.jail.send("go")
        await self._expect("restored")
        if self._guest.jail.spec.starts_frozen:
            adjust(self._guest, arrival)
        self._guest.relays.handed_over()
        for kind in self._guest.kinds:
            kind.resume()
        await self._at("guest-running")
        await self._link.send(Running())
        self._freeing = asyncio.create_task(self._free_pages(), name="free the pages")
        return True

    async def _free_pages(self) -> None:
        """Once the body runs: free what its pages came in."""
        self._memory.end()
        await asyncio.to_thread(remove_pages, self._images)

    async def _at(self, step: str) -> None:
        await fault_point(self._spec.run_dir, step)

    def _start_jail(self, arrival: Arrival) -> None:
        guest, prepare = self._guest, arrival.prepare
        if unknown := {spec.kind for spec in prepare.relays}.difference(*(kind.relayed for kind in guest.kinds)):
            raise ValueError(f"no relay for a {min(unknown)}")
        guest.home_revision = prepare.revision
        guest.affinities = {tid: one.processors for tid, one in prepare.attributes.items()}
        prepare.jail["lacks_state"] = needs_adjusting(prepare)
        for kind in guest.kinds:
            kind.prepare(arrival)
        spec = jail_spec(self._spec, prepare.jail, str(self._directory / "jail"), arrival.images_dir)
        guest.started_jail = Jail.start(
            spec, self._root.device, guest.relays.slave if guest.relays.slave >= 0 else None, init=self._root.init
        )
        self._root.close_device()
        self._events = JailEvents(guest.jail, self._root.mounted, self._calls.listen)

    async def _configure(self, arrival: Arrival, built: asyncio.Task[None]) -> None:
        await built
        for kind in self._guest.kinds:
            await kind.configure(arrival)

    async def _restore(self, arrival: Arrival, built: asyncio.Task[None]) -> None:
        guest, jail = self._guest, self._guest.jail
        await unless_stalled(self._run_criu(arrival, built))
        await self._at("guest-made")
        served_jail = jail.init_pid if self._spec.root == "mfs" else None
        check_files(self._images, arrival.host_pids, served_jail, jail.spec.dfsa)
        for kind in guest.kinds:
            await kind.at_barrier(arrival)
        self._link.updates = lambda: (
            *(one for kind in guest.kinds for one in kind.updates()),
            *self._descendants.new_child_reports(),
        )

    async def _run_criu(self, arrival: Arrival, built: asyncio.Task[None]) -> None:
        guest, jail = self._guest, self._guest.jail
        await self._memory.before_restore(self._images, PAGES_TIMEOUT_S)
        await built
        await self._calls.cover_hpc(jail, Paths(run_dir=Path(self._spec.run_dir)).hpc_dir)
        for kind in guest.kinds:
            await kind.before_restore(arrival)
        inherited, attributes = guest.relays.inherited, msgspec.to_builtins(arrival.prepare.attributes, str_keys=True)
        jail.send(
            "restore", [*inherited.values()], keys=[*inherited], attributes=attributes, heard=True, **arrival.options
        )
        await self._expect("made")
        arrival.host_pids = jail.host_pids_with_guest()
        guest.body = arrival.host_pids[self._spec.pid]
        self._descendants.take(jail, arrival.prepare.members, arrival.host_pids)
        for kind in guest.kinds:
            kind.restored(arrival)
        for relay in guest.relays:
            relay.begin()
        await asyncio.gather(self._expect("gate"), self._memory.received(arrival.host_pids), arrival.configured)
        await self._memory.at_barrier(arrival.host_pids)

    async def _expect(self, wanted: str) -> None:
        assert self._events is not None
        await self._events.expect(wanted, BARRIER_TIMEOUT_S * 2)

    async def _supervise(self) -> None:
        assert self._events is not None
        self._keeper = LeaseKeeper(self._spec.pid, self._lease, self._link, self._hold, self._thaw)
        dispatcher = GuestDispatcher(self._guest, self._lease_granted)
        tasks: set[asyncio.Task[Any]] = {
            asyncio.create_task(self._keeper.run(self._tick), name="lease"),
            asyncio.create_task(self._descendants.watch(self._link.post), name="descendants"),
            asyncio.create_task(dispatcher.run(), name="from home"),
            asyncio.create_task(
                self._guest.relays.shared_input.run(self._guest.jail.pids, self._link.post), name="shared input"
            ),
            *(asyncio.create_task(kind.run(), name=type(kind).__name__) for kind in self._guest.kinds),
        }
        order = asyncio.create_task(dispatcher.order(), name="order")
        event = asyncio.create_task(self._events.next(), name="from the jail")
        try:
            while True:
                await asyncio.wait({order, event}, return_when=asyncio.FIRST_COMPLETED)
                if event.done():
                    if await self._jail_event(event.result()):
                        return
                    event = asyncio.create_task(self._events.next(), name="from the jail")
                if order.done():
                    if not await self._from_home(order.result()):
                        return
                    order = asyncio.create_task(dispatcher.order(), name="order")
        finally:
            tasks |= {task for task in (order, event, self._leaving, self._freeing) if task is not None}
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)

    def _tick(self) -> bool:
        """Between two lease renewals: report the body's resource usage.  Returns False if the guest must end."""
        assert self._keeper is not None
        if self._was_killed and self._keeper.held and not self._guest.jail.pids():
            return False  # home reports SIGKILL for a guest that is gone, so nothing is left to tell it
        if self._orphaned and self._leaving is None and not self._guest.jail.pids():
            self._leaving = asyncio.create_task(self._leave(), name="last orphan has ended")
        if self._root.lost(self._guest.body):
            _log.error("guest.files_lost", extra={"pid": self._spec.pid, "home": self._spec.home})
            return False
        for kind in self._guest.kinds:
            kind.poll()
        if self._link.is_connected:
            self._link.post(usage_of(self._guest.body, self._descendants.host_pids))
        return True

    async def _leave(self) -> None:
        await self._link.delivered()
        self._link.close()

    def _hold(self) -> None:
        if self._departing is None:  # during a move it is already frozen, and CRIU must be able to thaw it
            self._guest.jail.hold()
            self._calls.recalls.restart(for_a_move=False)

    def _thaw(self) -> None:
        if self._departing is None:
            thaw_and_resume(self._guest.jail.pids() if self._guest.jail.is_frozen else (), self._guest.jail)

    def _thaw_if_leased(self) -> None:
        """Thaw the tree, or keep it frozen if the lease has lapsed."""
        (self._hold if self._keeper is not None and self._keeper.held else self._thaw)()

    async def _jail_event(self, event: dict[str, Any]) -> bool:
        """Report an event of the body to home.  Returns True if the body has ended and left no descendants."""
        if event["ev"] in ("told", "refused-op"):
            self._thaw_if_leased()
        self._was_killed |= event["ev"] == "gone" or (event["ev"] == "signaled" and event["signo"] == signal.SIGKILL)
        left = await report(event, self._guest, self._root)
        if left is not None:
            self._orphaned = left > 0
        if left == 0:
            await self._link.delivered()
        return left == 0

    async def _from_home(self, message: Message) -> bool:
        """Carry out an order from home.  Returns False if the guest is to end."""
        match message:
            case Signal():
                if self._descendants.continues_job(message) and self._guest.jail.pids():
                    self._hold()  # continue the job as a whole, or a background reader could stop it again halfway
                for one in self._descendants.addressed(message):
                    pass_signal(self._guest.jail, one, self._guest.body, self._guest.relays.master)
            case RecallDeclined():
                self._calls.recalls.declined(message)
            case Orphaned():
                self._guest.jail.send("leave")
            case InspectMemory():
                await self._link.send(await self._rounds.inspect())
            case StartRounds():
                await self._start_rounds(message)
            case Capture():
                await self._capture()
            case WantPages() if self._captured is not None:
                await self._captured.send_pages(self._link, message, self._rounds.precopy, self._pages)
            case SendOn():
                await self._send_on(message)
            case Resume():
                self._release()
                await self._link.send(Resumed())
            case Finish() | Refuse():
                return False
            case _:
                raise BadMessage(f"{type(message).__name__} out of turn")
        return True

    def _lease_granted(self, lease: LeaseGranted) -> None:
        assert self._keeper is not None
        self._keeper.granted(lease.number)
        apply_settings({self._spec.pid: self._guest.body, **self._descendants.host_pids}, lease.changes)
        for settings in lease.changes.values():
            self._guest.affinities |= settings.processors

    async def _start_rounds(self, order: StartRounds) -> None:
        try:
            self._thaw_if_leased()
            await self._rounds.start(order)
        except Exception as error:
            await self._abort_move(error, f"The memory of process {self._spec.pid} cannot be copied")
            return
        self._calls.accept()
        self._thaw_if_leased()

    async def _capture(self) -> None:
        try:
            self._thaw_if_leased()
            self._captured = await GuestCapture.take(self._guest, self._calls)
            await self._at("guest-captured")
            captured = await self._captured.message()
        except Exception as error:
            await self._abort_move(error, f"The body of process {self._spec.pid} cannot be captured")
            return
        await self._link.send(captured)

    async def _send_on(self, order: SendOn) -> None:
        assert self._events is not None
        self._departing = OnwardMove(self._guest, self._calls, self._directory, self._events.dumps)
        try:
            await self._calls.settle()
            answer = await self._departing.send(order, self._identity, self._rounds.precopy)
        except Exception as error:
            await self._abort_move(error, f"Process {self._spec.pid} could not be sent on")
            return
        await self._link.send(answer)

    async def _abort_move(self, error: Exception, what: str) -> None:
        """After any failure of a move: resume the process here, and send home the reason."""
        if isinstance(error, Stays):
            what = f"Process #{self._spec.pid} is unmovable"
        else:
            _log.error("guest.not_moved", exc_info=error, extra={"pid": self._spec.pid})
        self._release()
        await self._link.send(Failed.by(error, f"{what}: {error}"))

    def _release(self) -> None:
        self._calls.accept()
        for kind in self._guest.kinds:
            kind.resume()
        if self._departing is not None:
            self._departing.undo()
            self._departing = None
        if self._captured is not None:
            self._captured.release()
            self._captured = None
        self._thaw_if_leased()  # also when it was frozen and then not captured
        self._rounds.end()

    def _clean_up(self) -> None:
        self._root.end()  # first: a dying process closes its files, and the FUSE proxy would wait for home
        if self._captured is not None:
            self._captured.kill()
        if self._events is not None:
            self._events.close()
        if self._guest.started_jail is not None:
            self._guest.jail.kill()
        self._calls.close()
        self._memory.end()
        self._rounds.end()
        self._descendants.close()
        for kind in self._guest.kinds:
            kind.close()
        self._guest.relays.close()
