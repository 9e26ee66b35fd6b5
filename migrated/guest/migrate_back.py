"""Migrate back, on the host: captures the state and memory of a tree while home restores it in place.

The processes are held by ptrace from `take` until `release` (they resume here) or `kill` (they now run at home).
"""

import asyncio
import contextlib
import socket
import sys
from functools import partial

from migrated.core.errors import ProcessGone
from migrated.core.page_runs import Run, largest, union, within, without
from migrated.core.reasons.losing import WhyLost
from migrated.core.reasons.staying import Why
from migrated.core.refusals import listed
from migrated.guest.dump import offsets_of
from migrated.guest.freeze import freeze_for_capture
from migrated.guest.handler_frames import HandlerFrames
from migrated.guest.state import GuestState
from migrated.guest.syscall_dispatch import GuestCalls
from migrated.inplace.attachments import Attachments
from migrated.inplace.displaced_watches import find_displaced
from migrated.inplace.point_contents import lacking_in
from migrated.inplace.sessions import read_relations
from migrated.inplace.snapshot import BodySnapshot, set_remaining_timeouts
from migrated.jail.signal_delivery import until_signals_delivered
from migrated.linux import kernel_features
from migrated.linux.clock import now
from migrated.linux.kernel_features import Feature
from migrated.memory.check import flag_reasons
from migrated.memory.last_pass import LAST_PASS, RETURN_STALL_S
from migrated.memory.pages import extents, is_plain, own_runs, used_runs
from migrated.memory.process_vm import ProcessMemory
from migrated.memory.rounds import Precopy
from migrated.memory.stream import PageStream, Part
from migrated.probe.forked_memory import read_forked_memory
from migrated.probe.maps import own_id, read_stat, read_status
from migrated.probe.relatives import is_exiting
from migrated.probe.reserved_memory import PAGEMAP_LIMIT_BYTES, reserved_reason
from migrated.probe.sched_attributes import read_attributes
from migrated.probe.status import children_or_empty, is_32_bit, read_facts, state_of
from migrated.probe.thread_activity import until_asleep
from migrated.ptrace.fd_state import find_shared
from migrated.ptrace.process_state import encode_state
from migrated.ptrace.protected_pages import TracingThread
from migrated.ptrace.short_transfers import thaw_and_resume
from migrated.resources.interface.errors import Stays
from migrated.resources.interface.guest_side import Departure
from migrated.wire.memory_messages import RUNS_PER_MESSAGE
from migrated.wire.message_link import MessageLink
from migrated.wire.messages import Captured, Failed, Pages, PagesEnd, WantPages
from omprotocol.timeouts import scaled

_EXIT_TIMEOUT_S, _POLL_S = scaled(2.0), 0.001
_ROOM_BYTES = 128 << 20
"""For the queues and memfds of a recovery point, which home keeps in memory."""


class GuestCapture:
    """A process tree held by ptrace.  The root comes first, unless it has ended and left only orphans."""

    def __init__(self, guest: GuestState, snapshots: dict[int, BodySnapshot], zombies: dict[int, int]) -> None:
        """Wrap a stopped tree.  `snapshots`: by PID on this machine; `zombies`: PID in the jail -> wait status."""
        self._guest = guest
        self._snapshots = snapshots
        self._tracer = TracingThread()
        self._zombies = zombies
        self._frames = HandlerFrames()

    @classmethod
    async def take(cls, guest: GuestState, calls: GuestCalls, *, with_orphans: bool) -> GuestCapture:
        """Stop all processes at one moment.

        Raises MosixError, OSError or TimeoutError, and the tree then stays here.
        """
        jail = guest.jail
        await guest.relays.wait_for_reads()
        await calls.settle()
        if not kernel_features.has(Feature.PAGEMAP_SCAN) and (why := reserved_reason(jail.pids(), PAGEMAP_LIMIT_BYTES)):
            raise Stays(why)
        await until_signals_delivered(jail)  # an undelivered signal, even a SIGCONT, would be lost with the body
        waits = await freeze_for_capture(guest, calls, with_orphans=with_orphans)
        await _until_exits_are_over(guest)
        await guest.frozen()
        all_pids = sorted(jail.pids(), key=lambda pid: pid != guest.body)
        living = [pid for pid in all_pids if state_of(pid) not in "ZX"]
        if obstacle := _why_not_captured(all_pids, living):
            thaw_and_resume(jail.pids(), jail, waits)
            raise Stays(obstacle)
        zombies = _zombies(living)
        until_asleep(living)
        kin = read_relations({*living, *(child for pid in living for child in children_or_empty(pid))})
        forked = read_forked_memory(living)
        snapshots = BodySnapshot.of_tree(living, jail)
        snapshots[living[0]].state.forked = forked
        snapshots[living[0]].state.kin = kin
        set_remaining_timeouts(snapshots, waits)
        capture = cls(guest, snapshots, zombies)
        try:
            capture._frames.adapt(snapshots.values(), guest.home_registers, converts_registers=guest.converts_registers)
        except BaseException:
            capture.release()
            raise
        return capture

    def check_for_point(self) -> None:
        """Raise Stays if the tree can have no point.  `message` would detach its sockets, which can show."""
        if what := lacking_in([snapshot.state for snapshot in self._snapshots.values()]):
            raise Stays(WhyLost.POINT_LACKS(what=what))

    async def message(self, attachments: Attachments | None) -> Captured:
        """Build the answer to Capture.  Posts the tree's remaining output, and takes back its unread input."""
        states = {pid: snapshot.state for pid, snapshot in self._snapshots.items()}
        answer = Captured(b"", {}, {}, {}, zombies=self._zombies)
        departure = Departure(list(states), answer, states=states)
        departure.room_bytes = _ROOM_BYTES
        if attachments is not None:
            departure.room_bytes, departure.attachments = sys.maxsize, attachments
        await self._guest.detach(departure)
        find_shared(states)
        find_displaced(departure.files, {pid: state.pid for pid, state in states.items()}, self._guest.relays.slave)
        answer.state, *answer.members = map(encode_state, states.values())
        answer.links = self._guest.relays.links()
        answer.offsets = offsets_of(departure.pids[0])
        answer.attributes = read_attributes(states, self._guest.affinities)
        async with self._guest.saving(departure):
            return answer

    async def send_pages(self, link: MessageLink, order: WantPages, precopy: Precopy, listener: socket.socket) -> None:
        """Send the memory, or Failed.  `listener`: where home has connected for the page stream.  Raises LinkLost."""
        told: set[tuple[int, int]] = set()
        end = PagesEnd()
        try:
            if order.secret:
                with PageStream(order.secret, LAST_PASS, RETURN_STALL_S, may_compress=order.may_compress) as stream:
                    await stream.in_thread(partial(stream.accept, listener))
                    end.kept = await stream.in_thread(partial(self._stream_pages, stream, order, precopy))
            for snapshot in self._snapshots.values():
                for address, data in snapshot.shared_pages(told) if order.secret else snapshot.pages(told):
                    await link.send(Pages(address=address, data=bytes(data), pid=snapshot.state.pid))
        except OSError as error:
            await link.send(Failed.by(error, f"its memory could not be sent ({error})"))
        else:
            await link.send(end)

    def _stream_pages(self, stream: PageStream, order: WantPages, precopy: Precopy) -> dict[int, list[Run]]:
        """Send the private pages that home lacks.  Returns those of `order.held` that are current."""
        kept, parts = {}, []
        with contextlib.ExitStack() as opened:
            for pid, snapshot in self._snapshots.items():
                name, private = snapshot.state.pid, [one for one in snapshot.state.mappings if not one.is_shared]
                current = precopy.current(name, pid)
                kept[name] = largest(
                    within(current.held, order.held.get(name, [])), RUNS_PER_MESSAGE // len(self._snapshots)
                )
                memory = opened.enter_context(ProcessMemory(pid, tracer=self._tracer))
                plain, others = (
                    filter(is_plain, private),
                    (one for one in private if not (is_plain(one) or one.is_special)),
                )
                parts.append(
                    Part(name, memory, without(used_runs(pid, extents(plain)), union(kept[name], current.zeros)), True)
                )
                parts.append(Part(name, memory, own_runs(pid, extents(others))))
            stream.send(parts)
        stream.finish()
        return kept

    def release(self) -> None:
        """Resume the tree on this host, after `GuestState.reattach`."""
        with contextlib.suppress(ProcessGone):
            self._frames.undo()
        self._end(kill=False)

    def kill(self) -> None:
        """Kill the tree."""
        self._end(kill=True)

    def _end(self, *, kill: bool) -> None:
        for snapshot in self._snapshots.values():
            snapshot.release(kill=kill)
        self._snapshots = {}


async def _until_exits_are_over(guest: GuestState) -> None:
    """The freezer does not stop a process that is exiting, as the children of an interrupted root often are."""
    deadline = now() + _EXIT_TIMEOUT_S
    while any(map(is_exiting, guest.jail.pids())) and now() < deadline:
        await asyncio.sleep(_POLL_S)


def _why_not_captured(all_pids: list[int], living: list[int]) -> str:
    for pid in set(all_pids) - set(living):
        with contextlib.suppress(ProcessGone):
            if (facts := read_facts(pid)).threads > 1:
                return Why.NAMED_MAIN_THREAD_ENDED(name=facts.comm)
    if not living:
        return Why.ALL_ENDED()
    # Reading the state of a 32-bit program takes 64-bit system calls, which would kill it.
    return Why.STARTED_32_BIT() if any(map(is_32_bit, living)) else listed(flag_reasons(living))


def _zombies(living: list[int]) -> dict[int, int]:
    """The zombie children of `living`: PID in the jail -> wait status."""
    found = {}
    for child in (child for pid in living for child in children_or_empty(pid)):
        with contextlib.suppress(ProcessGone):
            fields = read_stat(child)
            if fields.state == "Z":
                found[_own_number(child, "NSpid")] = fields.exit_code
    return found


def _own_number(pid: int, what: str) -> int:
    """An ID of the process, such as NSpid, as seen in its own PID namespace."""
    return own_id(read_status(pid), what)
