"""Pre-copy, at home: directs the rounds that come before a move out, onward or back.

The process runs meanwhile, and a body is supervised as usual.  The rounds decide nothing, so a failure in them leaves
the process where it is.  See docs/dev/live-migration.md.
"""

import asyncio
import contextlib
import secrets
import time
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass

from migrated.core import precopy_policy as policy
from migrated.core.commit_states import State
from migrated.home.dispatch import HomeDispatcher
from migrated.home.freeze import FREEZE_TIMEOUT_S, freeze_settled, temporary_freezer
from migrated.home.state import HomeState
from migrated.inplace.deputy_memory import DeputyMemory
from migrated.memory.rounds import ROUNDS, Precopy
from migrated.memory.stream import PageSink, PageStream
from migrated.memory.tracking import needs_freeze
from migrated.probe.thread_activity import until_asleep
from migrated.wire.link import LinkLost
from migrated.wire.memory_messages import Area, InspectMemory, MemoryLayout, RoundsStatus, StartRounds
from migrated.wire.offer import Reservation
from migrated.wire.requests import MoveProgress, MoveReport, ReportProgress
from omprotocol.errors import MosixError


@dataclass
class Rounds:
    """The outcome of the rounds.  `why_not`: the reason if the move is stop-and-copy."""

    why_not: str = ""
    count: int = 0
    sent_bytes: int = 0
    ms: float = 0.0

    def add_to(self, report: MoveReport) -> MoveReport:
        """Complete the report of the move that followed."""
        report.stop_and_copy, report.rounds, report.transfer_ms = self.why_not, self.count, self.ms
        report.bytes += self.sent_bytes
        report.total_ms += self.ms
        return report


def reason_against(home: HomeState, layout: MemoryLayout) -> str:
    """Why this attempt gets no rounds; empty if it does."""
    if home.request.hints.is_urgent:
        return policy.GROWING
    return policy.SHARED if not layout.can_stream else layout.why_not or home.request.no_precopy


async def precopy_out(
    home: HomeState, reservation: Reservation, layout: MemoryLayout, precopy: Precopy, progress: ReportProgress
) -> Rounds:
    """Send the rounds from home.  The state is LOCAL before and after.  Raises MosixError."""
    began, there = _begin(home), reservation.destination
    try:
        await begin_tracking(home, layout, precopy)
        await home.at("home-tracking")

        async def send() -> None:
            await stream.in_thread(lambda: stream.connect(there.address, reservation.ports.pages))
            await precopy.run(stream, lambda status: _show(home, status, progress))

        stream = PageStream(reservation.hello.token, ROUNDS, may_compress=reservation.may_compress)
        with stream, _as_failed_copy(home, "at home"):
            await home.request.cancellation.during(send())
        await home.at("home-precopied")
    finally:
        if home.state is not State.LOCAL:
            home.settle(State.LOCAL)
    return _outcome(precopy.status, began)


async def inspect_body(home: HomeState, dispatcher: HomeDispatcher) -> MemoryLayout:
    """Ask the host how the body's memory can be sent.  Raises MosixError."""
    assert home.session is not None
    home.session.link.post(InspectMemory())
    async with resuming_on_failure(dispatcher):
        with _as_failed_copy(home, f"on node {home.session.node}"):
            return await dispatcher.answer(MemoryLayout)


async def precopy_on(
    home: HomeState,
    dispatcher: HomeDispatcher,
    reservation: Reservation,
    layout: MemoryLayout,
    progress: ReportProgress,
) -> Rounds:
    """Have the host send the rounds to the next host.  Raises MosixError."""
    assert home.session is not None
    began, there = _begin(home), reservation.destination
    where = there.address, reservation.ports.pages
    home.session.link.post(StartRounds(layout.areas, reservation.hello.token, *where, reservation.may_compress))
    with _as_failed_copy(home, f"on node {home.session.node}"):
        return _outcome(await home.request.cancellation.during(_follow(home, dispatcher, progress)), began)


async def precopy_back(
    home: HomeState, dispatcher: HomeDispatcher, memory: DeputyMemory, progress: ReportProgress
) -> Rounds:
    """Receive the host's rounds into the deputies.  Raises MosixError."""
    session = home.session
    assert session is not None
    if home.request.no_precopy:
        return Rounds(home.request.no_precopy)
    if (layout := await inspect_body(home, dispatcher)).why_not:
        return Rounds(layout.why_not)
    began = _begin(home)
    if not (areas := memory.map_areas(layout.areas, home.deputies)):
        return Rounds(policy.NOT_IN_PLACE)
    home.request.fills_deputies = True
    return _outcome(await receive_rounds(home, dispatcher, areas, memory, progress), began)


async def receive_rounds(
    home: HomeState, dispatcher: HomeDispatcher, areas: dict[int, list[Area]], sink: PageSink, progress: ReportProgress
) -> RoundsStatus:
    """Have the host send `areas` in rounds, into `sink`.  Raises MosixError."""
    session, secret = home.session, secrets.token_hex(16)
    assert session is not None
    with PageStream(secret, ROUNDS) as stream, _as_failed_copy(home, f"on node {session.node}"):
        await stream.in_thread(lambda: stream.connect(session.destination.whereabouts.address, session.pages_port))
        session.link.post(StartRounds(areas, secret, may_compress=session.may_compress))
        receiving = asyncio.create_task(stream.in_thread(lambda: stream.receive(sink)), name="rounds")
        try:
            status = await home.request.cancellation.during(_follow(home, dispatcher, progress))
            await receiving
        finally:
            receiving.cancel()
            await asyncio.gather(receiving, return_exceptions=True)
    return status


@contextlib.asynccontextmanager
async def resuming_on_failure(dispatcher: HomeDispatcher) -> AsyncIterator[None]:
    """After a failure, make the host end its rounds and forget them."""
    try:
        yield
    except BaseException:
        with contextlib.suppress(LinkLost):  # the supervisor finds that the guest is lost
            await dispatcher.resume_guest()
        raise


def _begin(home: HomeState) -> float:
    home.request.precopies += 1
    return time.monotonic()


def _outcome(status: RoundsStatus, began: float) -> Rounds:
    return Rounds(status.why_not, status.rounds, status.sent_bytes, (time.monotonic() - began) * 1e3)


@contextlib.contextmanager
def _as_failed_copy(home: HomeState, where: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:  # TimeoutError is one
        why = error.strerror or str(error) or "no answer in time"
        text = f"The memory of process {home.pid} could not be copied ({why}); it stays {where}."
        raise MosixError("pages-lost", text, 255) from error


async def begin_tracking(home: HomeState, layout: MemoryLayout, precopy: Precopy) -> None:
    """Take the step to OFFERED and start to track the tree's writes, which may need a brief freeze."""
    pids = {pid: pid for pid in layout.areas}
    if not needs_freeze():
        home.step(State.OFFERED)
        precopy.track(layout.areas, pids, None)
        return
    async with temporary_freezer(home) as freezer:
        home.record.waits = await freeze_settled(home.pid, freezer, home.tree_locks)
        home.record.freezer = freezer.to_json()
        home.journal.write(home.record, sync=False)
        until_asleep(freezer.tree)
        await home.at("home-arming")
        precopy.track(layout.areas, {pid: pid for pid in freezer.tree}, freezer)
        freezer.freeze(FREEZE_TIMEOUT_S)
    home.journal.write(home.record, sync=False)


async def _follow(home: HomeState, dispatcher: HomeDispatcher, progress: ReportProgress) -> RoundsStatus:
    while not (status := await dispatcher.answer(RoundsStatus)).is_over:
        await _show(home, status, progress)
    await home.at("home-precopied")
    return status


async def _show(home: HomeState, status: RoundsStatus, progress: ReportProgress) -> None:
    await progress(MoveProgress("pre-copy", status.rounds, status.left_bytes, round(status.bytes_per_s)))
    await home.at("home-round")
