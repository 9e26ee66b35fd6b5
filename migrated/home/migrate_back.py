"""Coming home in place: the deputy is refilled with the body's memory and state, and is the process again.

A family comes as it left, as a whole.  The body stays stopped on its host until the original is complete; only then is
HOME journaled, the original released and the body killed.  Every failure before that hollows the original again and
lets the body go on where it is, under the same epoch.  There are no two generals here: decider and new owner are the
same node.
"""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Awaitable, Callable
from typing import Any

import msgspec

from migrated.core.commit_states import State
from migrated.core.errors import RefillFailed
from migrated.core.refusals import listed
from migrated.home.dispatch import Conversation
from migrated.home.return_fds import OwnThings, born_away, family_reasons, family_refill
from migrated.home.state import HomeState, MoveReport, Residence
from migrated.images.open_files import Opened
from migrated.inplace.new_children import Newborns
from migrated.inplace.restore_tree import FamilyRefill
from migrated.inplace.snapshot import BodyState, decode_state
from migrated.probe.fds import kernel_device
from migrated.probe.sched_attributes import follow_attributes
from migrated.probe.status import read_facts
from migrated.relay.ends import hung_up
from migrated.relay.termios import type_in_front
from migrated.resources.files.renamed import follow_names
from migrated.resources.inet.user_sockets import bring_again
from migrated.resources.locks.home import HoldsLock, Phase
from migrated.resources.locks.taken_remotely import TakenLock, close_taken_locks
from migrated.resources.pipes.unread_input import Feed
from migrated.resources.tty.internal_ptys import fill_own_terminals
from migrated.resources.unix.datagram_return import put_back
from migrated.wire.link import LinkLost
from migrated.wire.messages import Capture, Captured, Finish, Pages, PagesEnd, WantPages
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

CAPTURE_TIMEOUT_S = scaled(30.0)
OUTPUT_TIMEOUT_S = scaled(0.5)
"""For readers that are merely slow; afterwards the pipes are made larger, which lasts."""

PAGE_TIMEOUT_S = scaled(30.0)
Progress = Callable[[dict[str, Any]], Awaitable[None]]


class NotInPlace(MosixError):
    """The body has become something the original cannot be refilled with; it goes on where it is."""

    def __init__(self, pid: int, reasons: list[str]) -> None:
        super().__init__(
            "not-in-place",
            f"Process #{pid} cannot come home in place: {listed(reasons)}. It goes on where it is.",
            255,
        )
        self.reasons = reasons


async def come_home(
    shim: HomeState, conversation: Conversation, progress: Progress, *, with_newborns: bool
) -> tuple[MoveReport, list[Feed]]:
    """Bring the body home.  On success the original runs and the state is HOME; the feeds must be run.

    `with_newborns`: also when children that were born away are still there.

    Raises NotInPlace or another MosixError with the body running on at its host.
    """
    residence = shim.residence
    assert residence is not None
    assert shim.hollow is not None
    assert shim.survey is not None
    began = time.monotonic()
    report = MoveReport(pid=shim.pid, origin=residence.destination.node, target=shim.spec.node)
    received = residence.link.bytes_received
    shim.step(State.RETURNING)
    shim.relays.pause_input()
    shim.network.pause_input()
    refill: FamilyRefill | None = None
    locks: list[TakenLock] = []
    own: OwnThings | None = None
    newborns = Newborns()
    feeds: list[Feed] = []
    try:
        await progress({"phase": "freeze"})
        await shim.at("home-returning")
        await shim.network.settled()
        residence.link.post(Capture())
        captured = await conversation.answer(Captured, CAPTURE_TIMEOUT_S)
        states = [_decoded(shim.pid, raw) for raw in (captured.state, *captured.members)]
        if residence.file_server is not None:
            follow_names(shim.pid, residence.file_server.pid, states)
        locks = _locks_taken_away(shim, residence, states)
        _give_all_deputies(shim, captured, states, newborns if with_newborns else None)
        own = OwnThings(shim, captured, states)
        refill = family_refill(shim, captured, states, locks, own, newborns)
        if reasons := refill.plan():
            refill = None
            raise NotInPlace(shim.pid, reasons)
        if not (await shim.relays.written(OUTPUT_TIMEOUT_S) or shim.relays.widen()):
            raise NotInPlace(shim.pid, ["a reader of its output does not read"])
        await progress({"phase": "copy"})
        await shim.at("home-captured")
        newborns.send(shim.born_away.last_signals(), os.getpgid(shim.pid))
        refill.begin()
        await shim.at("home-refilling")
        residence.link.post(WantPages())
        while not isinstance(part := await conversation.next_answer(PAGE_TIMEOUT_S), PagesEnd):
            if isinstance(part, Pages):
                refill.write_pages(part.pid or shim.pid, part.address, part.data)
        shim.cpu_time.returns(captured.used, refill.held, refill.other_programs)
        _put_back(shim, refill, captured, feeds)
        _set_terminals(shim, refill, captured, newborns)
        await shim.at("home-refilled")
        shim.step(State.HOME)
        await shim.at("home-home")
        own.set_sockets()
        if not put_back(shim.relays.relays, captured.unread, shim.work_dir / "names"):
            raise NotInPlace(shim.pid, ["its unix sockets are sent more than they hold"])
        bring_again(captured.datagrams)  # before it can read later ones
        refill.finish()
        newborns.close()
        if residence.file_server is not None:
            residence.file_server.kill()  # it has open, and perhaps locked, what the process itself has now
        if residence.locks is not None:
            residence.locks.enter(Phase.OVER)
        shim.network.close()  # before the body ends over there, which must not end connections here
        follow_attributes([shim.pid, *shim.family.pids, *newborns.hollows], captured.attributes, captured.processors)
        await shim.at("home-finished")
    except BaseException as failure:
        for feed in feeds:
            feed.close()
        await _stay_away(shim, refill, newborns, conversation)
        if isinstance(failure, TimeoutError):
            raise MosixError(
                "timeout", f"The guest's node took too long; process {shim.pid} goes on there.", 5
            ) from None
        if isinstance(failure, RefillFailed):  # there is another way home
            raise NotInPlace(shim.pid, [failure.why]) from failure
        raise
    finally:
        close_taken_locks(locks)
        if own is not None:
            own.close()
    report.frozen_ms = report.total_ms = (time.monotonic() - began) * 1e3
    report.bytes = residence.link.bytes_received - received
    report.fed = bool(feeds)
    report.terminal = next((relay.descriptor.target for relay in shim.relays.relays if relay.is_terminal), "")
    residence.link.post(Finish())
    return report, feeds


def _give_all_deputies(shim: HomeState, captured: Captured, states: list[BodyState], newborns: Newborns | None) -> None:
    """`newborns`: None when nobody is to get one.  Raises NotInPlace, also where that would be in vain."""
    born, reasons = born_away(shim, captured, states), family_reasons(shim, captured)
    if born and newborns is None:
        reasons.insert(0, f"{len(born)} of its child processes were born away")
    if states[0].forked.would_multiply:
        reasons.append("its processes share memory since their fork, of which each would get a copy")
    if reasons:
        raise NotInPlace(shim.pid, reasons)
    if newborns is not None:
        try:
            newborns.bear(born, states[0].kin, shim.hollows)
        except RefillFailed as failure:
            raise NotInPlace(shim.pid, [failure.why]) from failure


def _decoded(pid: int, raw: bytes) -> BodyState:
    try:
        return decode_state(raw)
    except (msgspec.MsgspecError, ValueError) as error:
        raise NotInPlace(pid, [f"its state is unreadable ({error})"]) from None


def _locks_taken_away(shim: HomeState, residence: Residence, states: list[BodyState]) -> list[TakenLock]:
    """What the originals must get with the rest.  Raises HoldsLock when they could not have it without a gap."""
    if residence.locks is None or residence.file_server is None:
        return []
    opened = {
        state.pid: [
            Opened(one.fd, one.link, one.twin, one.flags, one.inode) for one in state.files if one.kind == "file"
        ]
        for state in states
    }
    taken = residence.locks.take_from(residence.file_server.pid, opened)
    if taken is None or not all(lock.fits_process for lock in taken):
        close_taken_locks(taken or [])
        raise HoldsLock(shim.pid, residence.destination.node)
    return taken


def _put_back(shim: HomeState, refill: FamilyRefill, captured: Captured, feeds: list[Feed]) -> None:
    """Unread input goes back into a terminal, or into a pipe put before the original's own, of `feeds`."""
    for relay in shim.relays.relays:
        unread = captured.unread.get(relay.number, b"") + relay.front
        if not unread or relay.is_socket:
            continue
        if relay.is_terminal:
            if not hung_up(relay.fd):
                type_in_front(relay.fd, unread)
            continue
        feeds.append(feed := Feed(relay, unread))
        try:
            refill.put(feed.reader, relay.numbers)
        finally:
            os.close(feed.reader)


def _set_terminals(shim: HomeState, refill: FamilyRefill, captured: Captured, newborns: Newborns) -> None:
    """Modes and contents of the family's own terminals, and who is in the foreground of each."""
    assert shim.survey is not None
    groups = {one.facts.pgid for one in shim.survey.everyone} | set(newborns.groups.values())
    for one in shim.survey.everyone:
        if captured.terminals:
            fill_own_terminals(one.facts.pid, captured.terminals)
        for entry in one.descriptors if one.facts.sid == one.facts.pid else ():
            if entry.kind == "tty" and kernel_device(entry.special_device) == one.facts.tty_device:
                own = captured.terminals.get(entry.target)
                group = own.foreground if own is not None else captured.foreground
                if group in groups and group != read_facts(one.facts.pid).foreground_pgid:
                    refill.take_foreground(one.facts.pid, entry.fd, group)
                break


async def _stay_away(
    shim: HomeState, refill: FamilyRefill | None, newborns: Newborns, conversation: Conversation
) -> None:
    """The homecoming failed: hollow again, and let the body run on."""
    if refill is not None:
        refill.abort()
    newborns.give_up()
    if shim.state is State.HOME:
        shim.record.state = State.RETURNING
    shim.settle(State.AWAY)
    with contextlib.suppress(LinkLost):
        await conversation.let_go_on()
    shim.resume_ends()
