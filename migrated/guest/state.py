"""The state of a guest shim.  Implements `Guest` of the resource interface; see there for its members."""

import contextlib
import functools
from collections.abc import AsyncIterator, Callable, Iterable
from pathlib import Path

from migrated.core.errors import ProcessGone
from migrated.core.file_locks import LockTarget
from migrated.core.page_runs import Run
from migrated.core.recall import Cause
from migrated.core.root_rules import for_user
from migrated.core.syscall_table import entry_for
from migrated.core.xsave import XsaveLayout
from migrated.guest.descendants import GuestDescendants
from migrated.guest.id_counter import JailCounter
from migrated.guest.recall_causes import CallTable
from migrated.guest.recalls import GuestRecalls
from migrated.guest.root import GuestRoot
from migrated.jail.events import JailEventQueue
from migrated.jail.guest_records import GuestSpec
from migrated.jail.interface import TreeJail
from migrated.jail.messages import (
    JailEvent,
)
from migrated.linux.procfs import innermost_id
from migrated.linux.seccomp_notify import InterceptedCall
from migrated.mfs.client.held_requests import HeldRequest
from migrated.probe.idle_watch import IdleWatch
from migrated.probe.maps import read_status, read_threads
from migrated.probe.progress import HelperWork, own_helpers, own_threads
from migrated.probe.status import state_of
from migrated.processors.on_host import GuestTracing
from migrated.ptrace.tracee import Tracee
from migrated.relay.guest_table import GuestRelays
from migrated.resources.interface.guest_side import Arrival, Departure, GuestSide, Severity
from migrated.wire.fault_points import fault_point
from migrated.wire.message_link import MessageLink
from migrated.wire.messages import Message
from omprotocol.timeouts import scaled

BARRIER_TIMEOUT_S = scaled(30.0)


class GuestState:
    """The state of this shim's guest, shared by all steps of a move.

    `directory`: the guest's, with its record.  `table`: the rules from which its seccomp filter was made.
    """

    def __init__(
        self, spec: GuestSpec, link: MessageLink, directory: Path, root: GuestRoot, table: CallTable = entry_for
    ) -> None:
        self.spec = spec
        self.link = link
        self.directory = directory
        self.images = directory / "images"
        self.root = root
        self.relays = GuestRelays(link)
        self.started_jail: TreeJail | None = None
        self.started_events: JailEventQueue | None = None
        self.body = 0
        self.idle = IdleWatch()
        self.descendants = GuestDescendants()
        self.affinities: dict[int, list[int]] = {}
        """By thread id at home: the processors that were asked for before it came, or since then at home."""
        self.call_table = for_user(table, is_root=spec.uid == 0)
        """Gives the name of a system call, and the rule by which the jail's filter treats it."""
        self.recalls = GuestRecalls(link.post, self.call_table)
        self.tracing: GuestTracing | None = None
        """Set before the body runs, if the tree has run on a processor of another kind, or has dormant memory."""
        self.converts_registers = False
        """Whether home's last order to stop the tree was for a processor with another layout of registers."""
        self.home_registers: XsaveLayout = ()
        """That layout if the order was for a restore in place, and otherwise empty."""
        self.watched_memory: list[Run] = []
        self.kinds: list[GuestSide] = []
        self.cleanup = contextlib.ExitStack()
        self.outputs = self.post_output = self.relays.outputs
        self.cleanup.callback(self.outputs.close)
        self.work = HelperWork(lambda: [*self.helpers(), *own_threads()])
        """The progress of a dump or a restore."""

    @property
    def jail(self) -> TreeJail:
        assert self.started_jail is not None
        return self.started_jail

    @property
    def events(self) -> JailEventQueue:
        """The events of the jail."""
        assert self.started_events is not None
        return self.started_events

    @functools.cached_property
    def counter(self) -> JailCounter:
        """The id counter of the jail."""
        return JailCounter(self.jail, self.events)

    async def expect(self, event: type[JailEvent]) -> None:
        """Wait for the jail's next event, which must be this one.  Raises MosixError."""
        await self.events.expect(event)

    def helpers(self) -> list[int]:
        """The processes that serve the tree: the FUSE proxy, those of the jail, and CRIU."""
        return own_helpers(set(self.started_jail.pids()) if self.started_jail is not None else ())

    async def at(self, step: str) -> None:
        """Pass a fault point."""
        await fault_point(self.spec.run_dir, step)

    def pids(self) -> list[int]:
        """The tree by PIDs on this machine, the root first."""
        return [self.body, *(pid for pid in self.jail.pids() if pid != self.body)]

    def threads(self) -> list[int]:
        """The tree's threads, by their ids on this machine.  Raises ProcessGone."""
        return [tid for pid in self.jail.pids() for tid in read_threads(pid)]

    def pids_by_name(self) -> dict[int, int]:
        """The living processes of the tree: PID at home -> PID on this machine."""
        found = {}
        for pid in self.jail.pids():
            with contextlib.suppress(OSError):  # it has ended
                if state_of(pid) not in "ZX":
                    found[innermost_id(pid)] = pid
        return found

    def adjust_program(self, tracee: Tracee) -> None:
        for kind in self.kinds:
            kind.adjust_program(tracee)

    def recall(
        self,
        listener: int,
        call: InterceptedCall,
        cause: Cause,
        name: str = "",
        lock: LockTarget | None = None,
        on_allowed: Callable[[], object] | None = None,
    ) -> None:
        self.recalls.hold(listener, call, cause, name, lock=lock, on_allowed=on_allowed)

    def recall_for(self, request: HeldRequest, namespace: int = -1) -> bool:
        """Ask for a recall if the request comes from the guest.  Returns whether it does.

        `namespace`: the index, among a thread's IDs, of the one in the PID namespace that has mounted the root.
        """
        for pid in self.jail.pids():
            with contextlib.suppress(ProcessGone):
                for tid in read_threads(pid):
                    with contextlib.suppress(ProcessGone):
                        if int(read_status(tid)["NSpid"].split()[namespace]) == request.thread:
                            self.recalls.enter_mount(tid, request.end, "", Cause.SYSTEM_CALL, request.action)
                            return True
        return False

    def create_tracing(self, arrival: Arrival, *, is_placed: bool) -> GuestTracing:
        """Set `tracing`, which is not attached yet."""
        is_foreign = arrival.prepare.is_traced and self.spec.home != self.spec.node
        self.tracing = GuestTracing(
            self.jail, self.recalls.hold_thread, arrival.memory_at_home, is_foreign=is_foreign, is_placed=is_placed
        )
        return self.tracing

    async def flush(self) -> None:
        """See `GuestSide.flush`."""
        for kind in self.kinds:
            await kind.flush()

    def updates(self) -> Iterable[Message]:
        """The messages that must precede the next observable one."""
        return *self.kinds_updates(), *self.descendants.new_child_reports()

    def kinds_updates(self) -> Iterable[Message]:
        """Those of `updates` that come from the resource kinds."""
        return [one for kind in self.kinds for one in kind.updates()]

    async def obstacles(self, pids: list[int], *, for_dump: bool) -> dict[Severity, str]:
        """For each severity, the first reason that a resource kind gives against a move now."""
        found: dict[Severity, str] = {}
        for kind in self.kinds:
            for why, severity in await kind.obstacles(pids, for_dump=for_dump):
                found.setdefault(severity, why)
        return found

    async def frozen(self) -> None:
        """Tell the resource kinds that the state of the frozen tree is about to be read.  `reattach` undoes this."""
        for report in self.descendants.gone_reports():  # the next host would not know of them
            self.link.post(report)
        for kind in self.kinds:
            await kind.frozen()

    async def detach(self, departure: Departure) -> None:
        """Send all output of the frozen tree, and put its unread input into the answer."""
        async with contextlib.AsyncExitStack() as entered:
            for kind in self.kinds:
                await entered.enter_async_context(kind.detaching(departure))
            self.relays.drain_all()
        departure.answer.unread = self.relays.take_unread(departure.pids)

    @contextlib.asynccontextmanager
    async def saving(self, departure: Departure) -> AsyncIterator[None]:
        """Have the resource kinds add their sections to the answer.  A dump happens inside this context."""
        async with contextlib.AsyncExitStack() as entered:
            for kind in self.kinds:
                await entered.enter_async_context(kind.saving(departure))
            yield

    def body_started(self) -> None:
        """The body runs for the first time."""
        self.relays.handed_over()
        for kind in self.kinds:
            kind.resume()

    def kill_jail(self) -> None:
        """Kill the body with its jail, however far that has been started."""
        if self.started_events is not None:
            self.started_events.close()
        if self.started_jail is not None:
            self.recalls.before_kill(self.started_jail.hold)
            self.started_jail.kill()

    def reattach(self) -> None:
        """Undo a complete or partial `detach` and `saving`, because the body stays."""
        self.relays.give_back()
        if self.tracing is not None:
            self.tracing.attach()
        for kind in self.kinds:
            kind.resume()
