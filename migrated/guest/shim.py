"""The guest shim: one process per guest, which outlives the daemon of its node.

Owns the jail, the guest ends of the relays and the lease.  Never decides that its copy runs: it waits at the gate
for home's GO and kills the copy when that does not come; it freezes the body when the lease lapses and kills it
after the grace time, or when home has given it up.
"""

from __future__ import annotations

import asyncio
import logging
import os
import signal
from pathlib import Path
from typing import Any

import msgspec

from migrated.core.compatibility import FIRST_PROTOCOL
from migrated.core.lease import GuestLease, Standing
from migrated.guest.before_resume import facts_of, furnish_frozen, furnish_network
from migrated.guest.controlling_tty import adopt_terminal
from migrated.guest.dispatch import Hearing
from migrated.guest.exit_reports import report
from migrated.guest.lease import LeaseKeeper
from migrated.guest.migrate_back import GuestCapture
from migrated.guest.migrate_in import beside, finish_channels, next_order, show_life, until_hung_up, while_linked
from migrated.guest.migrate_on import Departing, Stays
from migrated.guest.reconnect import until_given_up
from migrated.guest.relays import GuestRelays
from migrated.guest.spec import jail_spec
from migrated.guest.syscall_dispatch import GuestCalls
from migrated.images.droppable import adapt_droppable
from migrated.images.tcp import uses_network
from migrated.jail.events import JailEvents
from migrated.jail.guest_records import GuestSpec, write_guest
from migrated.jail.jail import Jail
from migrated.linux.clock import now
from migrated.memory.receive import Memory
from migrated.probe.same_files import check_files
from migrated.ptrace.short_transfers import go_on
from migrated.ptrace.vdso import complete_proxy
from migrated.resources.cputime.guest import GuestCpuTime
from migrated.resources.files.guest import Files
from migrated.resources.files.msync import write_back
from migrated.resources.inet.guest import GuestNetwork
from migrated.resources.tasks.guest import GuestFamily
from migrated.resources.tasks.renice import steer
from migrated.resources.tasks.signals_guest import pass_signal
from migrated.resources.tasks.usage import usage_of
from migrated.wire.fault_points import fault_point
from migrated.wire.link import CalledOff, Link
from migrated.wire.messages import (
    AnyMessage,
    AtGate,
    BadMessage,
    Capture,
    Data,
    Failed,
    Finish,
    Go,
    Images,
    LeaseGranted,
    OffsetMoved,
    Orphaned,
    Prepare,
    Refuse,
    Resume,
    Resumed,
    Running,
    SendOn,
    Signal,
    TerminalSet,
    WantPages,
)
from migrated.wire.recall_messages import RecallDeclined
from omprotocol.certificates import Identity
from omprotocol.errors import MosixError
from omprotocol.paths import Paths
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
PAGES_TIMEOUT_S = scaled(120.0)
GATE_TIMEOUT_S = scaled(30.0)
_FAREWELL_S = scaled(3.0)


class GuestShim:
    """The life of one guest on this node."""

    def __init__(
        self, spec: GuestSpec, identity: Identity, directory: Path, link: Link, files: Files, memory: Memory
    ) -> None:
        self._spec = spec
        self._identity = identity
        self._directory = directory
        self._images = directory / "images"
        self._link = link
        self._files = files
        self._memory = memory
        self._jail: Jail | None = None
        self._relays = GuestRelays()
        self._network = GuestNetwork(link)
        self._lease = GuestLease(valid_from_s=now())
        self._keeper: LeaseKeeper | None = None
        self._body = 0
        self._family = GuestFamily()
        self._cpu_time = GuestCpuTime(spec.pid)
        self._calls = GuestCalls(link.post, self._network, files.watches)
        self._captured: GuestCapture | None = None
        self._departing: Departing | None = None
        self._orphaned = self._was_killed = False
        self._leaving: asyncio.Task[None] | None = None
        self._events: JailEvents | None = None

    async def run(self) -> None:
        """From the first message to the end of the guest.  Leaves nothing behind."""
        try:
            pulse = asyncio.create_task(show_life(self._link), name="signs of life")
            try:
                arrived = await self._arrive()
            finally:
                pulse.cancel()
            if arrived:
                await self._live()
        except (MosixError, OSError, TimeoutError) as error:
            level = logging.DEBUG if isinstance(error, CalledOff) else logging.WARNING
            _log.log(
                level, "guest.home_lost", extra={"pid": self._spec.pid, "home": self._spec.home, "why": str(error)}
            )
        finally:
            self._clean_up()
            await self._link.finish(_FAREWELL_S)

    async def _arrive(self) -> bool:
        """Restore up to the gate and wait for the word; True when the body runs."""
        prepare = await next_order(self._link, Prepare, self._images)
        await self._at("guest-prepare")
        try:
            jail = self._make_jail(prepare)
            self._calls.file_systems.kinds = prepare.file_systems
            self._memory.begin(PAGES_TIMEOUT_S)
            async with (  # while home dumps
                beside(self._expect("ready")) as built,
                beside(furnish_network(self._network, jail, prepare, built)) as furnished,
            ):
                await next_order(self._link, Images, self._images)
                adapt_droppable(str(self._images))
                word = await while_linked(self._link, self._restore(prepare, built, furnished))
            for pid in jail.family():
                complete_proxy(pid)
        except (MosixError, OSError, ValueError, KeyError, TimeoutError) as error:
            why = f"Node {self._spec.node} could not restore process {self._spec.pid}: {error}"
            await self._link.send(Failed(why=why))
            await until_hung_up(self._link, _FAREWELL_S)
            return False
        return await self._wait_and_go(prepare, word)

    async def _wait_and_go(self, prepare: Prepare, word: asyncio.Task[AnyMessage]) -> bool:
        await self._at("guest-gate")
        said_s = now()
        await self._link.send(AtGate())
        async with asyncio.timeout(GATE_TIMEOUT_S):
            go = await word
        if not isinstance(go, Go):
            return False
        await self._at("guest-go")
        self._lease = GuestLease(said_s, go.lease_s, go.grace_s)
        if self._lease.standing(now()) is not Standing.RUN:
            return False  # the order is too old: home may have given this copy up
        assert self._jail is not None
        self._link.survive_outages(lambda: until_given_up(self._spec))
        write_guest(self._directory, self._spec, os.getpid(), self._body)
        (self._directory / "ran").touch()
        await self._at("guest-ran")
        if prepare.devices is not None:
            self._calls.devices.begin(prepare.devices, self._jail)
        if self._spec.protocol > FIRST_PROTOCOL:
            self._calls.begin_recalls()
        self._network.before_it_runs()
        self._jail.send("go")
        await self._expect("restored")
        if self._jail.spec.starts_frozen:
            furnish_frozen(self._jail, self._body, self._relays.slave, prepare, self._cpu_time)
        self._relays.handed_over()
        self._network.start()
        await self._at("guest-running")
        await self._link.send(Running())
        return True

    async def _at(self, step: str) -> None:
        await fault_point(self._spec.run_dir, step)

    def _make_jail(self, prepare: Prepare) -> Jail:
        spec = jail_spec(self._spec, facts_of(prepare), str(self._directory / "jail"), str(self._images))
        own_terminal = spec.tty_index is not None
        self._relays = GuestRelays.build(prepare.relays, prepare.terminal, self._say, terminal_in_jail=own_terminal)
        self._jail = Jail.start(spec, self._files.device, self._relays.slave if self._relays.slave >= 0 else None)
        self._files.close_device()
        self._events = JailEvents(self._jail, self._files.mounted, self._calls.listen)
        self._calls.relays = self._relays
        return self._jail

    async def _restore(self, prepare: Prepare, built: asyncio.Task[None], furnished: asyncio.Task[None]) -> None:
        assert self._jail is not None
        await self._memory.before_restore(PAGES_TIMEOUT_S)
        await (furnished if uses_network(str(self._images)) else built)
        await self._calls.cover_hpc(self._jail, Paths(run_dir=Path(self._spec.run_dir)).hpc_dir)
        if self._jail.spec.tty_index is not None:
            adopt_terminal(self._jail, self._relays)
        is_at_home = self._spec.root == "local"
        await self._relays.open_sockets(self._jail.init_pid, str(self._images), self._say, is_at_home=is_at_home)
        self._jail.send(
            "restore",
            list(self._relays.inherited.values()),
            keys=list(self._relays.inherited),
            tty_keys=self._relays.terminals,
            track=prepare.tracked,
            attributes=msgspec.to_builtins(prepare.attributes, str_keys=True),
            heard=True,
            stats=prepare.devices is not None,
        )
        await self._expect("made")
        present = self._present()
        self._body = present[self._spec.pid]
        self._family.take(self._jail, prepare.members, present)
        finish_channels(prepare, self._relays, self._present)
        # Home says when it takes too long.
        await asyncio.gather(self._expect("gate"), self._memory.at_gate(self._body), furnished)
        await self._at("guest-made")
        check_files(self._images, present, self._jail.init_pid if self._spec.root == "mfs" else None)
        await self._files.at_gate(self._body, prepare)
        self._link.before_words = lambda: (*self._files.offsets.changes(), *self._family.births())
        if prepare.terminal is not None:
            self._relays.set_modes(prepare.terminal)

    def _say(self, message: AnyMessage) -> None:
        """What the body says may be that it listens now, or has read something: home must know that first."""
        if isinstance(message, Data):
            self._network.look()
            self._relays.tell_shown_read()
        self._link.post(message)

    async def _expect(self, wanted: str) -> None:
        assert self._events is not None
        await self._events.expect(wanted, GATE_TIMEOUT_S * 2)

    async def _live(self) -> None:
        assert self._jail is not None
        assert self._events is not None
        self._keeper = LeaseKeeper(self._spec.pid, self._lease, self._link, self._hold, self._let_go)
        hearing = Hearing(self._link, self._relays, self._network, self._calls.signals, self._lease_granted)
        beside: set[asyncio.Task[Any]] = {
            asyncio.create_task(self._keeper.run(self._tick), name="lease"),
            asyncio.create_task(self._family.watch(self._link.post), name="family"),
            asyncio.create_task(hearing.run(), name="from home"),
            asyncio.create_task(self._relays.shared_input.run(self._jail.family, self._link.post), name="shared input"),
            asyncio.create_task(self._relays.new_fifos.run(self._jail, self._link.post), name="new FIFOs"),
            asyncio.create_task(self._files.tell_changes(self._body, self._jail.family), name="changes at home"),
        }
        order = asyncio.create_task(hearing.order(), name="order")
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
                    order = asyncio.create_task(hearing.order(), name="order")
        finally:
            beside |= {order, event} if self._leaving is None else {order, event, self._leaving}
            for task in beside:
                task.cancel()
            await asyncio.wait(beside)

    def _tick(self) -> bool:
        """Between two leases: tell what the body uses; false when it cannot go on."""
        assert self._jail is not None
        assert self._keeper is not None
        if self._was_killed and self._keeper.held and not self._jail.family():
            return False  # home reports SIGKILL for a guest that is gone, so nothing is left to tell it
        if self._orphaned and self._leaving is None and not self._jail.family():
            self._leaving = asyncio.create_task(self._leave(), name="last orphan has ended")
        if self._files.lost(self._body):
            _log.error("guest.files_lost", extra={"pid": self._spec.pid, "home": self._spec.home})
            return False
        self._relays.tend()
        if self._link.is_connected:
            self._link.post(usage_of(self._body, self._family.host_pids))
        return True

    async def _leave(self) -> None:
        await self._link.delivered()
        self._link.close()

    def _hold(self) -> None:
        assert self._jail is not None
        if self._departing is None:  # otherwise it is frozen, and CRIU needs to move it
            self._jail.hold()
            self._calls.recalls.restart(for_a_move=False)

    def _let_go(self) -> None:
        if self._jail is not None and self._departing is None:
            go_on(self._jail.family() if self._jail.is_frozen else (), self._jail)

    def _go_on(self) -> None:
        """Let the family run, unless the lease forbids it."""
        (self._hold if self._keeper is not None and self._keeper.held else self._let_go)()

    async def _jail_event(self, event: dict[str, Any]) -> bool:
        """Report what happened to the body; True when that was its end, and nobody is left."""
        if event["ev"] in ("told", "refused-op"):
            self._go_on()
        self._was_killed |= event["ev"] == "gone" or (event["ev"] == "signaled" and event["signo"] == signal.SIGKILL)
        left = await report(event, self._link, self._relays, self._network, self._files, self._cpu_time)
        if left is not None:
            self._orphaned = left > 0
        if left == 0:
            await self._link.delivered()
        return left == 0

    async def _from_home(self, message: AnyMessage) -> bool:
        """Do what home says; False when the guest is to end."""
        assert self._jail is not None
        match message:
            case Signal():
                if self._family.goes_on(message) and self._jail.family():
                    self._hold()  # nobody before all of the job may: a reader in the background stops all of it again
                for one in self._family.addressed(message):
                    pass_signal(self._jail, one, self._body, self._relays.master)
            case OffsetMoved():
                await self._files.offsets.hear(message, self._link.post)
            case RecallDeclined():
                self._calls.recalls.declined(message)
            case Orphaned():
                self._jail.send("leave")
            case TerminalSet(foreground=foreground):
                self._relays.follow_terminal(message)
                if foreground is not None:
                    self._jail.send("foreground", value=foreground)
            case Capture():
                await self._capture()
            case WantPages() if self._captured is not None:
                await self._captured.send_pages(self._link)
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
        steer({self._spec.pid: self._body, **self._family.host_pids}, lease.changes)

    def _present(self) -> dict[int, int]:
        assert self._jail is not None
        return self._jail.host_pids_with_guest()

    async def _capture(self) -> None:
        try:
            assert self._jail is not None
            self._go_on()
            await self._calls.settle(reads=True)
            body = self._present()[self._spec.pid]
            self._captured = await GuestCapture.take(self._jail, body, self._network, self._calls)
            await asyncio.to_thread(write_back, self._jail.family())
            await self._at("guest-captured")
            captured = await self._captured.message(self._relays, self._network)
            captured.used = self._cpu_time.used(self._body)
            captured.devices = await self._calls.leave(self._jail)
        except Exception as error:
            await self._go_on_here(error, f"The body of process {self._spec.pid} cannot be captured")
            return
        await self._link.send(captured)

    async def _send_on(self, order: SendOn) -> None:
        assert self._jail is not None
        assert self._events is not None
        parts = self._relays, self._network, self._calls
        self._departing = Departing(self._jail, self._spec, *parts, self._directory, self._events.dumps)
        try:
            await self._calls.settle()
            answer = await self._departing.send(order, self._identity, self._body, self._link)
            answer.used = self._cpu_time.used(self._body)
            answer.devices = await self._calls.leave(self._jail)
        except Exception as error:
            await self._go_on_here(error, f"Process {self._spec.pid} could not be sent on")
            return
        await self._link.send(answer)

    async def _go_on_here(self, error: Exception, what: str) -> None:
        """Whatever it was, the process goes on here, and home hears why."""
        if isinstance(error, Stays):
            what = f"Process #{self._spec.pid} is unmovable"
        else:
            _log.error("guest.not_moved", exc_info=error, extra={"pid": self._spec.pid})
        self._release()
        await self._link.send(Failed(why=f"{what}: {error}"))

    def _release(self) -> None:
        self._calls.go_on()
        self._network.start()
        if self._departing is not None:
            self._departing.undo()
            self._departing = None
        if self._captured is not None:
            self._relays.give_back()
            self._captured.release()
            self._captured = None
        self._go_on()  # also when it was frozen and then not captured

    def _clean_up(self) -> None:
        self._files.end()  # first: a dying process closes its files, and the pump would wait for home to answer
        if self._captured is not None:
            self._captured.kill()
        if self._events is not None:
            self._events.close()
        if self._jail is not None:
            self._jail.kill()
        self._calls.close()
        self._memory.end()
        self._family.close()
        self._relays.close()
        self._network.close()
