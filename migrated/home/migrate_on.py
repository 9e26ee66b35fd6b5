"""From guest to guest without passing through home, and home behind the deputy.

The body is frozen and dumped on its host, its memory goes straight to the next one; home decides, journals and
carries only the small images.  Until AWAY is journaled for the new host the old one holds the body and goes on
when told; afterwards the old one kills it.  The deputy, the terminal and the pipes at home notice nothing but the
change of the relay's other end.
A process that cannot be refilled into its deputy comes home the same way, with this node's own root.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from typing import Any

from migrated.core.commit_states import State
from migrated.home.dispatch import Dispatcher
from migrated.home.jail_request import preparation
from migrated.home.migrate_out import GATE_TIMEOUT_S, ProcessLost, until_running
from migrated.home.outcome_query import ask_fate
from migrated.home.reconnect import survive_outages
from migrated.home.remote_session import close_session, open_session, while_served
from migrated.home.reservation import book
from migrated.home.send_memory import PAGES_TIMEOUT_S
from migrated.home.state import Destination, HomeState, HostSession, MoveReport
from migrated.linux.clock import now
from migrated.resources.interface import Move
from migrated.wire.image_transfer import send_images
from migrated.wire.link import LinkLost
from migrated.wire.messages import AtGate, Dumped, Finish, Go, Images, SendOn
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

FAREWELL_S = scaled(10.0)
Progress = Callable[[dict[str, Any]], Awaitable[None]]
Dispatch = Callable[[HostSession], Dispatcher]


class StaysThere(MosixError):
    """The body could not go on and runs where it was."""

    def __init__(self, pid: int, node: int, why: str) -> None:
        super().__init__("stays", f"Process {pid} goes on at node {node}: {why}.", 255)


async def migrate_on(
    shim: HomeState,
    destination: Destination,
    old: Dispatcher,
    dispatch: Dispatch,
    progress: Progress,
    *,
    root: str = "mfs",
) -> MoveReport:
    """Move the body from where it is to `destination`; `root` "local" is this node itself, behind the deputy.

    On success the state is AWAY and `shim.session` the new one.  Raises MosixError with the body running where
    it was, ProcessLost when it is gone.
    """
    origin = shim.session
    assert origin is not None
    began = time.monotonic()
    report = MoveReport(pid=shim.pid, origin=origin.destination.node, target=destination.node, in_place=False)
    await progress({"phase": "offer"})
    booking = await book(shim.spec, shim.tree.facts, shim.hints, destination, root=root, pages_from=report.origin)
    session = await open_session(shim, booking)
    shim.step(State.ONWARD)
    shim.pause()
    move = Move(origin, session)
    try:
        dispatcher = dispatch(session)
        try:
            sent_bytes = await _transfer(shim, move, old, session, dispatcher, progress)
        except (MosixError, OSError):
            dispatcher.blame()
            raise
    except BaseException as failure:
        close_session(shim, session)
        await _go_on_there(shim, old)
        if isinstance(failure, TimeoutError):
            raise StaysThere(shim.pid, report.origin, "the move took too long") from None
        raise
    await _commit(shim, origin, old, session, dispatcher, move)
    report.frozen_ms = (time.monotonic() - began) * 1e3
    shim.record.moves += 1
    shim.journal.write(shim.record)
    report.total_ms = (time.monotonic() - began) * 1e3
    report.bytes = sent_bytes + shim.usage.rss_bytes
    return report


async def _transfer(
    shim: HomeState, move: Move, old: Dispatcher, session: HostSession, dispatcher: Dispatcher, progress: Progress
) -> int:
    """Everything up to the barrier; nothing is decided yet.  Returns how many bytes the images have."""
    assert move.source is not None
    await progress({"phase": "copy"})
    target = session.destination
    for kind in shim.kinds:
        await kind.settle(move)
    move.source.link.post(
        SendOn(
            address=target.address,
            port=session.pages_port,
            node=target.node,
            migration_id=session.migration_id,
            token=session.token,
        )
    )
    move.dumped, images = await receive_dumped(old, PAGES_TIMEOUT_S)
    for kind in shim.kinds:
        images = kind.edit_images(images, move)
    prepare = preparation(shim, move)
    await progress({"phase": "restore"})
    await session.link.send(prepare)
    await send_images(session.link, images)
    await while_served(session, dispatcher.answer(AtGate, GATE_TIMEOUT_S))
    for kind in shim.kinds:
        kind.verify(move)
    await shim.at("home-onward-ready")
    return sum(map(len, images.values()))


async def _commit(
    shim: HomeState,
    origin: HostSession,
    old: Dispatcher,
    session: HostSession,
    dispatcher: Dispatcher,
    move: Move,
) -> None:
    """From here on the new copy is the body; only a node that says it never ran gives it back to the old one."""
    assert move.dumped is not None
    shim.claim.forget_effects()
    _settle(shim, session)
    await shim.at("home-onward-committed")
    _switch(shim, session, move.dumped)
    for kind in shim.kinds:
        kind.committed(move)
    survive_outages(shim, session)
    try:
        await session.link.send(Go(shim.record.epoch, shim.spec.lease_s, shim.spec.grace_s))
        await until_running(shim, dispatcher)
    except (MosixError, TimeoutError):
        close_session(shim, session)
        if shim.claim.had_effect:
            close_session(shim, origin)  # whoever looks after the process sees that no body is left
            raise ProcessLost(shim.pid, session.destination.node) from None
        await ask_fate(shim, session)
        _settle(shim, origin)
        _switch(shim, origin, None)
        await _go_on_there(shim, old)
        raise StaysThere(shim.pid, origin.destination.node, "the other node did not start it") from None
    shim.session = session
    if origin.file_server is not None:
        origin.file_server.kill()  # it has open, and perhaps locked, what the next one has now
    for kind in shim.kinds:
        kind.taken_over(move)
    shim.relays.left_behind(move.dumped.keys)
    shim.resume()
    origin.link.post(Finish())  # a host that does not get it asks, and hears that its copy is not wanted
    await origin.link.finish(FAREWELL_S)
    close_session(shim, origin)


def _switch(shim: HomeState, session: HostSession, dumped: Dumped | None) -> None:
    """Connect all resources with `session`.  `dumped` has the input that the last host has given back."""
    shim.relays.detach(dumped.unread if dumped is not None else {})
    for kind in shim.kinds:
        kind.detach(dumped)
    shim.attach(session)


def _settle(shim: HomeState, session: HostSession) -> None:
    """Journal where the body lives now."""
    shim.lease.answered(now())
    shim.record.epoch += 1
    shim.record.node = session.destination.node
    shim.record.address = session.destination.address
    shim.record.migration_id = session.migration_id
    if shim.state is State.ONWARD:
        shim.step(State.AWAY)
    else:
        shim.journal.write(shim.record)


async def _go_on_there(shim: HomeState, old: Dispatcher) -> None:
    if shim.state is State.ONWARD:
        shim.settle(State.AWAY)
    try:
        await old.let_go_on()
    except LinkLost:
        return  # whoever looks after the process sees that the guest is lost
    shim.resume()


async def receive_dumped(dispatcher: Dispatcher, timeout_s: float) -> tuple[Dumped, dict[str, bytes]]:
    """The guest's answer to SendOn and the images that come before it.  Raises as `Dispatcher.next_answer`;
    `timeout_s` is for each message.
    """
    images: dict[str, list[bytes]] = {}
    while not isinstance(answer := await dispatcher.next_answer(timeout_s), Dumped):
        if isinstance(answer, Images):
            for name, data in answer.images.items():
                images.setdefault(name, []).append(data)
    return answer, {name: b"".join(parts) for name, parts in images.items()}
