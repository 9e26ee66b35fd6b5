"""Migrate on, at home: move a body from one host to another.

The old host freezes and dumps the body and sends its memory directly to the new host.  Home decides, journals and
forwards the other images.  Until AWAY is journaled for the new host, the old one keeps the body and can resume it;
afterwards it kills it.  For the deputy, the terminal and the pipes at home, only the far end of each relay changes.
"""

import time

from migrated.core.commit_states import State
from migrated.core.errors import MoveStalled
from migrated.home.bodies.criu_bodies import FromHost
from migrated.home.commit import ProcessLost, begin_epoch, decide, revoke, send_go, until_running
from migrated.home.dispatch import Dispatch, HomeDispatcher
from migrated.home.precopy import Rounds, inspect_body, precopy_on, reason_against, resuming_on_failure
from migrated.home.remote_session import close_session, open_session
from migrated.home.reservation import cancelling_on_failure, reserve
from migrated.home.state import HomeState, HostSession
from migrated.resources.interface.home_side import Move
from migrated.wire.link import LinkLost
from migrated.wire.messages import Finish
from migrated.wire.offer import Reservation
from migrated.wire.requests import Destination, MoveProgress, MoveReport, ReportProgress
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

CLOSE_TIMEOUT_S = scaled(10.0)


class StaysThere(MosixError):
    """The move failed, and the body runs on its previous host."""

    def __init__(self, pid: int, node: int, why: str) -> None:
        super().__init__("stays", f"Process {pid} goes on at node {node}: {why}.", 255)


async def prepare_onward(
    home: HomeState, destination: Destination, old: HomeDispatcher, progress: ReportProgress
) -> tuple[Reservation, Rounds]:
    """While the body runs and is supervised: reserve a place, and have the rounds sent there.  Raises MosixError."""
    assert home.session is not None
    await progress(MoveProgress("offer"))
    layout = await inspect_body(home, old)
    if layout.why_not_on and not home.is_recalled:  # a recalled process cannot go on where it is
        raise StaysThere(home.pid, home.session.node, layout.why_not_on)
    why_not = reason_against(home, layout)
    reservation = await reserve(
        home.spec,
        home.tree.facts,
        home.request.hints,
        destination,
        pages_from=home.session.node,
        streamed=layout.can_stream,
        may_precopy=not why_not,
    )
    if why_not:
        return reservation, Rounds(why_not)
    async with cancelling_on_failure(home.spec, reservation), resuming_on_failure(old):
        return reservation, await precopy_on(home, old, reservation, layout, progress)


async def migrate_on(
    home: HomeState, reservation: Reservation, old: HomeDispatcher, dispatch: Dispatch, progress: ReportProgress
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
    move = Move(origin, session)
    frozen_at = time.monotonic()
    try:
        home.step(State.ONWARD)
        home.relays.pause_input()
        dispatcher = dispatch(session)
        with dispatcher.explaining_failures():
            report.bytes = await FromHost(home, old, progress).make(move, session, dispatcher)
            await home.at("home-onward-ready")
            home.request.cancellation.check()
    except BaseException as failure:
        close_session(home, session)
        await _resume_on_old_host(home, old)
        if isinstance(failure, TimeoutError):
            raise MoveStalled(home.pid, f"to node {report.target}", failure, f"at node {report.origin}") from None
        raise
    report.used_s = home.description.end_stay(home.pid)
    await _commit(home, origin, old, session, dispatcher, move)
    report.frozen_ms = (time.monotonic() - frozen_at) * 1e3
    await _leave(home, origin)
    home.record.moves += 1
    home.journal.write(home.record)
    report.total_ms = (time.monotonic() - began) * 1e3
    return report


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
    decide(home, session, State.AWAY)
    await home.at("home-onward-committed")
    home.relays.detach(move.dumped.unread)
    with home.switching(session, move):
        try:
            await send_go(home, session)
            await until_running(home, session, dispatcher)
        except (MosixError, TimeoutError) as failure:
            if not await revoke(home, session):
                close_session(home, origin)  # the supervisor then finds that no body is left
                raise ProcessLost(home.pid, session.destination.node) from None
            _switch_back(home, origin)
            await _resume_on_old_host(home, old)
            if isinstance(failure, TimeoutError):
                raise MoveStalled(home.pid, f"to node {session.node}", failure, f"at node {origin.node}") from None
            raise StaysThere(home.pid, origin.destination.node, "the other node did not start it") from None
        home.session = session
        if origin.file_server is not None:
            origin.file_server.kill()  # it holds open, and may have locked, files that the new server has now
    home.relays.left_behind(move.dumped.keys)
    home.resume()


async def _leave(home: HomeState, origin: HostSession) -> None:
    origin.link.post(Finish())  # a host that misses this asks home, and learns that its copy is obsolete
    await origin.link.finish(CLOSE_TIMEOUT_S)
    close_session(home, origin)


def _switch_back(home: HomeState, origin: HostSession) -> None:
    """After a revoked commit: journal a new epoch at `origin`, and attach the relays and the kinds to it again."""
    begin_epoch(home, origin, State.AWAY)
    home.relays.detach({})
    with home.switching(origin, None):
        pass  # its body has run there before


async def _resume_on_old_host(home: HomeState, old: HomeDispatcher) -> None:
    if home.state is State.ONWARD:
        home.settle(State.AWAY)
    try:
        await old.resume_guest()
    except LinkLost:
        return  # the supervisor will find that the guest is lost
    home.resume()
