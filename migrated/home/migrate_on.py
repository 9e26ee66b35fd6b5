"""Migrate on, at home: move a body from one host to another, or to the home node as a local guest.

The old host freezes and dumps the body and sends its memory directly to the new host.  Home decides, journals and
forwards the other images.  Until AWAY is journaled for the new host, the old one keeps the body and can resume it;
afterwards it kills it.  For the deputy, the terminal and the pipes at home, only the far end of each relay changes.

A process that cannot be restored in place comes home in the same way, with this node's own root file system.
"""

from __future__ import annotations

import time

from migrated.core.commit_states import State
from migrated.home.dispatch import Dispatch, HomeDispatcher
from migrated.home.jail_request import preparation
from migrated.home.migrate_out import BARRIER_TIMEOUT_S, SLOWEST_BYTES_PER_S, ProcessLost, until_running
from migrated.home.outcome_query import ask_outcome
from migrated.home.precopy import Rounds, inspect_body, precopy_on, reason_against, resuming_on_failure
from migrated.home.reconnect import survive_outages
from migrated.home.remote_session import close_session, open_session, while_served
from migrated.home.reservation import Reservation, cancelling_on_failure, reserve
from migrated.home.send_memory import PAGES_TIMEOUT_S
from migrated.home.state import Destination, HomeState, HostSession, MoveReport, Progress
from migrated.linux.clock import now
from migrated.resources.interface.home_side import Move
from migrated.wire.image_transfer import send_images
from migrated.wire.link import LinkLost
from migrated.wire.messages import AtBarrier, Dumped, Finish, Go, Images, SendOn
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

CLOSE_TIMEOUT_S = scaled(10.0)


class StaysThere(MosixError):
    """The move failed, and the body runs on its previous host."""

    def __init__(self, pid: int, node: int, why: str) -> None:
        super().__init__("stays", f"Process {pid} goes on at node {node}: {why}.", 255)


async def prepare_onward(
    home: HomeState, destination: Destination, old: HomeDispatcher, progress: Progress, *, root: str = "mfs"
) -> tuple[Reservation, Rounds]:
    """While the body runs and is supervised: reserve a place, and have the rounds sent there.  Raises MosixError.

    With `root` "local", `destination` is this node, and the body will become a local guest.
    """
    assert home.session is not None
    await progress({"phase": "offer"})
    layout = await inspect_body(home, old)
    if layout.why_not_on and not home.is_recalled:  # a recalled process cannot go on where it is
        raise StaysThere(home.pid, home.session.node, layout.why_not_on)
    why_not = reason_against(home, layout)
    reservation = await reserve(
        home.spec,
        home.tree.facts,
        home.hints,
        destination,
        root=root,
        pages_from=home.session.node,
        streamed=layout.can_stream,
        may_precopy=not why_not,
    )
    if why_not:
        return reservation, Rounds(why_not)
    async with cancelling_on_failure(home.spec, reservation), resuming_on_failure(old):
        return reservation, await precopy_on(home, old, reservation, layout, progress)


async def migrate_on(
    home: HomeState, reservation: Reservation, old: HomeDispatcher, dispatch: Dispatch, progress: Progress
) -> MoveReport:
    """Move the body to the place that `prepare_onward` has reserved.

    On success the state is AWAY and `home.session` is the new session.  Raises ProcessLost if the process is gone;
    after any other MosixError the body runs where it was.
    """
    origin = home.session
    assert origin is not None
    began = time.monotonic()
    report = MoveReport(home.pid, origin.destination.node, reservation.destination.node, in_place=False)
    async with resuming_on_failure(old):
        session = await open_session(home, reservation)
    home.step(State.ONWARD)
    home.pause()
    move = Move(origin, session)
    frozen_at = time.monotonic()
    try:
        dispatcher = dispatch(session)
        try:
            sent_bytes = await _transfer(home, move, old, session, dispatcher, progress)
        except (MosixError, OSError):
            dispatcher.raise_reported_failure()
            raise
    except BaseException as failure:
        close_session(home, session)
        await _resume_on_old_host(home, old)
        if isinstance(failure, TimeoutError):
            raise StaysThere(home.pid, report.origin, "the move took too long") from None
        raise
    await _commit(home, origin, old, session, dispatcher, move)
    report.frozen_ms = (time.monotonic() - frozen_at) * 1e3
    await _leave(home, origin)
    home.record.moves += 1
    home.journal.write(home.record)
    report.total_ms = (time.monotonic() - began) * 1e3
    report.bytes = sent_bytes
    return report


async def _transfer(
    home: HomeState,
    move: Move,
    old: HomeDispatcher,
    session: HostSession,
    dispatcher: HomeDispatcher,
    progress: Progress,
) -> int:
    """Restore a copy up to the post-restore barrier, without committing.  Returns the bytes sent."""
    assert move.source is not None
    await progress({"phase": "copy"})
    target = session.destination
    for kind in home.kinds:
        await kind.settle(move)
    move.source.link.post(
        SendOn(
            address=target.address,
            port=session.pages_port,
            node=target.node,
            migration_id=session.migration_id,
            token=session.token,
            streamed=session.streamed,
        )
    )
    dumped, images = await home.cancellation.during(receive_dumped(old, PAGES_TIMEOUT_S))
    move.dumped = dumped
    for kind in home.kinds:
        images = kind.edit_images(images, move)
    prepare = preparation(home, move)
    await progress({"phase": "restore"})
    await session.link.send(prepare)
    await send_images(session.link, images)
    timeout_s = BARRIER_TIMEOUT_S + dumped.memory_bytes / SLOWEST_BYTES_PER_S
    ready = await home.cancellation.during(while_served(session, dispatcher.answer(AtBarrier, timeout_s)))
    for kind in home.kinds:
        kind.verify(move)
    await home.at("home-onward-ready")
    home.cancellation.check()
    return sum(map(len, images.values())) + (ready.streamed_bytes or home.usage.rss_bytes)


async def _commit(
    home: HomeState,
    origin: HostSession,
    old: HomeDispatcher,
    session: HostSession,
    dispatcher: HomeDispatcher,
    move: Move,
) -> None:
    """Make the new copy the body.  The old host gets it back only if the copy fails to start and has had no effect."""
    assert move.dumped is not None
    home.lock.forget_effects()
    _settle(home, session)
    await home.at("home-onward-committed")
    _switch(home, session, move.dumped)
    for kind in home.kinds:
        kind.committed(move)
    survive_outages(home, session)
    try:
        await session.link.send(Go(home.record.epoch, home.spec.lease_s, home.spec.grace_s))
        await until_running(home, dispatcher)
    except (MosixError, TimeoutError):
        close_session(home, session)
        if home.lock.had_effect:
            close_session(home, origin)  # the supervisor then finds that no body is left
            raise ProcessLost(home.pid, session.destination.node) from None
        await ask_outcome(home, session)
        _settle(home, origin)
        _switch(home, origin, None)
        await _resume_on_old_host(home, old)
        raise StaysThere(home.pid, origin.destination.node, "the other node did not start it") from None
    home.session = session
    if origin.file_server is not None:
        origin.file_server.kill()  # it holds open, and may have locked, files that the new server has now
    for kind in home.kinds:
        kind.taken_over(move)
    home.relays.left_behind(move.dumped.keys)
    home.resume()


async def _leave(home: HomeState, origin: HostSession) -> None:
    origin.link.post(Finish())  # a host that misses this asks home, and learns that its copy is obsolete
    await origin.link.finish(CLOSE_TIMEOUT_S)
    close_session(home, origin)


def _switch(home: HomeState, session: HostSession, dumped: Dumped | None) -> None:
    """Switch all relays and resource kinds over to `session`.  `dumped` has the input that the body left unread."""
    home.relays.detach(dumped.unread if dumped is not None else {})
    for kind in home.kinds:
        kind.detach(dumped)
    home.attach(session)


def _settle(home: HomeState, session: HostSession) -> None:
    """Journal that the body now lives at `session`, in a new epoch."""
    home.lease.answered(now())
    home.record.epoch += 1
    home.record.node = session.destination.node
    home.record.address = session.destination.address
    home.record.migration_id = session.migration_id
    if home.state is State.ONWARD:
        home.step(State.AWAY)
    else:
        home.journal.write(home.record)


async def _resume_on_old_host(home: HomeState, old: HomeDispatcher) -> None:
    if home.state is State.ONWARD:
        home.settle(State.AWAY)
    try:
        await old.resume_guest()
    except LinkLost:
        return  # the supervisor will find that the guest is lost
    home.resume()


async def receive_dumped(dispatcher: HomeDispatcher, timeout_s: float) -> tuple[Dumped, dict[str, bytes]]:
    """Receive the guest's answer to SendOn, and the images that precede it.

    `timeout_s` applies to each message.  Raises what `HomeDispatcher.next_answer` raises.
    """
    images: dict[str, list[bytes]] = {}
    while not isinstance(answer := await dispatcher.next_answer(timeout_s), Dumped):
        if isinstance(answer, Images):
            for name, data in answer.images.items():
                images.setdefault(name, []).append(data)
    return answer, {name: b"".join(parts) for name, parts in images.items()}
