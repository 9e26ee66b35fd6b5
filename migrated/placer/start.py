"""The start of a placed job, up to the commit: take its descriptors, and have the host fork a process for it."""

import asyncio
import os
from typing import Final

from migrated.catch.description import ProgramStart
from migrated.core.errors import ProcessGone
from migrated.core.processor import AVX512
from migrated.core.reasons.placing import NotPlaced, StaysHome
from migrated.home.state import HostSession
from migrated.linux.limits.shortage import check_spare_descriptors
from migrated.placer.host import StandingHost
from migrated.placer.job_state import JobState
from migrated.probe.status import ProcessStatus
from migrated.probe.tree import Survey
from migrated.resources.interface.home_side import Move
from migrated.resources.interface.placed_home import refusal_of
from migrated.wire.link import LinkLost
from migrated.wire.messages import AtBarrier, BadMessage, Failed, Prepare
from migrated.wire.placement_messages import enclose
from omprotocol.known_programs import ProgramProfile
from omprotocol.portable import is_portable
from omprotocol.reason import Reason

_NAME_BYTES: Final = 15


async def take_resources(home: JobState, session: HostSession, profile: ProgramProfile) -> None:
    """Let the kinds take what stays at home, and complete the order.  Raises StaysHome."""
    order, theirs = home.placement.order, session.destination.processor
    is_wider = theirs is not None and theirs.has_avx512 and not home.spec.profile.processor.has_avx512
    hides_avx512 = is_wider and AVX512 not in home.spec.waived and not is_portable(order.program.environment)
    if hides_avx512 and not profile.may_hide_avx512:  # it would see the variable, or use it through another library
        raise StaysHome(NotPlaced.START_WIDER_HOST(node=session.node))
    try:
        descriptors = order.program.descriptors
        if fed := next((entry for entry in descriptors if entry.is_on_demand), None):
            raise refusal_of(fed, "shared input that a shim has forwarded since a recall")
        for side in home.sides:
            descriptors = side.classify(descriptors)
        home.description.survey = Survey(_facts_of(order.program), descriptors, [])
        if home.placement.needs_other_ends:
            await home.relays.find_other_ends(home.description.survey)
        home.relays.take(home.description.survey)
        home.holding.enter(kind.holding() for kind in home.kinds)
        prepare, move = Prepare({}, home.relays.specs()), Move(None, session)
        home.describe_processors(prepare, session)
        prepare.hides_avx512 = hides_avx512
        for kind in home.kinds:
            kind.describe(prepare, move)
        check_spare_descriptors()
    except ProcessGone, ProcessLookupError:
        raise StaysHome(NotPlaced.START_ENDED()) from None
    except OSError as error:
        raise StaysHome(NotPlaced.START_UNREADABLE(error=error.strerror or str(error))) from None
    for relay in home.relays.relays:
        if not relay.is_terminal:
            order.relayed |= {fd: relay.number for fd in relay.numbers[home.pid] if fd not in order.program.duplicates}
    order.prepare = enclose(prepare)


async def until_ready(home: JobState, session: HostSession, host: StandingHost, timeout_s: float) -> None:
    """Send the order, and wait until the program needs only Go.  Raises StaysHome."""
    try:
        async with asyncio.timeout(timeout_s):
            host.start(home.placement.order)
            answer = await session.link.receive()
    except (LinkLost, BadMessage, TimeoutError) as error:
        why = error.why if isinstance(error, LinkLost) else str(error) or "no answer in time"
        raise StaysHome(NotPlaced.START_HOST_FAILED(node=host.node, error=why)) from None
    if not isinstance(answer, AtBarrier):
        failed = answer if isinstance(answer, Failed) else Failed(f"{type(answer).__name__} out of turn", [])
        raise StaysHome(reason_of(failed, host.node))


def reason_of(failed: Failed, node: int) -> Reason:
    """Why `node` has not run a program."""
    codes = {member.code for member in NotPlaced}
    known = (reason for reason in failed.reasons if reason.code in codes)
    return next(known, NotPlaced.START_HOST_FAILED(node=node, error=failed.why))


def _facts_of(program: ProgramStart) -> ProcessStatus:
    """The facts of the held process, without reading /proc again.  It uses no memory and no time worth knowing."""
    uid, gid = program.owner.uid, program.owner.gid
    return ProcessStatus(
        pid=program.pid,
        start_ticks=program.start_ticks,
        comm=os.path.basename(program.path)[:_NAME_BYTES].decode(errors="replace"),
        state="S",
        ppid=program.ppid,
        pgid=program.pgid,
        sid=program.sid,
        tty_device=program.tty_device,
        foreground_pgid=program.foreground_pgid,
        threads=1,
        uids=(uid, uid, uid, uid),
        gids=(gid, gid, gid, gid),
        groups=program.owner.groups,
        tracer_pid=0,
        seccomp=0,
        locked_bytes=0,
        shared_bytes=0,
        rss_bytes=0,
        size_bytes=0,
        policy=program.attributes.policy,
        cpu_ticks=0,
        kernel_thread=False,
    )
