"""Migrate back, at home: write the body's memory and state into the deputy, which becomes the process again.

The whole tree returns together.  The body stays stopped on its host until the restore is complete.  Only then is HOME
journaled, the process released and the body killed.  After an earlier failure the process becomes a deputy again, and
the body resumes on its host in the same epoch.  The commit is never in doubt, since the node that decides is also the
one that will run the process.

If the root has ended, its orphans return without it, and the caller ends its deputy afterwards.

A recovery point is the first half of this, and a recovery the second (recovery/).
"""

import contextlib
import os
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

import msgspec

from migrated.core.commit_states import State
from migrated.core.errors import InPlaceRestoreFailed, MoveStalled
from migrated.core.page_runs import Run
from migrated.core.reasons.losing import WhyLost
from migrated.core.reasons.returning import WhyNotBack
from migrated.deputy.create import Deputy
from migrated.home.dispatch import HomeDispatcher
from migrated.home.journal import Ending
from migrated.home.kind_contexts import KindContexts
from migrated.home.processors import register_reasons, repair_loaders, trace_returned
from migrated.home.receive_memory import receive_memory
from migrated.home.return_plan import check_room, end_outdated_deputies, forked_on_host, plan_restore
from migrated.home.state import HomeState, HostSession
from migrated.inplace.attachments import Attachments
from migrated.inplace.deputy_memory import DeputyMemory
from migrated.inplace.id_counter import PauseRule
from migrated.inplace.new_children import NewChildren
from migrated.inplace.restore_tree import TreeRestore
from migrated.memory.node_memory import free_bytes
from migrated.probe.sched_attributes import sync_attributes
from migrated.ptrace.process_state import BodyState, decode_state
from migrated.resources.interface.errors import NotInPlace
from migrated.resources.interface.return_side import Return, ReturnSide
from migrated.wire.fault_points import is_failing
from migrated.wire.link import LinkLost
from migrated.wire.memory_messages import AttachmentData
from migrated.wire.messages import Capture, Captured, Finish
from migrated.wire.requests import MoveProgress, MoveReport, ReportProgress
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

OUTPUT_TIMEOUT_S = scaled(0.5)
"""How long to wait for slow readers of the body's output.  After that their pipes are enlarged, permanently."""
_UNCHECKED_BYTES = 128 << 20
"""How much of a captured state is received between two looks at the free memory."""


@dataclass
class PlannedReturn:
    """A restore in place that has been found possible.  Call `begin`, write the memory, and call `commit`."""

    home: HomeState
    back: Return
    sides: list[ReturnSide]
    restore: TreeRestore
    new_children: NewChildren

    @property
    def deputies(self) -> dict[int, Deputy]:
        return self.home.deputies | self.new_children.deputies

    def begin(self, precopied: Mapping[int, Sequence[Run]]) -> None:
        """Give the deputies the threads and the memory layout of the tree."""
        self.new_children.send(self.home.remote_children.last_signals(), os.getpgid(next(iter(self.home.deputies))))
        self.home.settings.keep_in(self.back.states)
        self.restore.begin(precopied, self.home.originals.inherited)

    async def commit(self, later: contextlib.ExitStack | None = None) -> None:
        """Complete the restore, journal HOME, and let the tree run: at once, or when `later` is closed."""
        home, sides = self.home, self.sides
        groups = {one.facts.pgid for one in home.tree.all_processes} | set(self.new_children.groups.values())
        self.new_children.end_stand_ins(self.restore.held)
        for side in sides:
            side.fill(self.restore, groups)
        living = list(self.restore.held)
        repair_loaders(home, living)
        await home.at("home-refilled")
        home.request.cancellation.check()
        home.step(State.HOME)
        await home.at("home-home")

        def last_step() -> None:
            if is_failing(home.run_dir, f"home-last-step-{home.pid}"):
                raise MosixError("fault-point", "a fault point is set")
            for side in sides:
                side.configure()
            for side in sides:
                side.requeue()
            home.settings.keep_processors_in(self.back.captured.attributes)
            sync_attributes(list(self.deputies), self.back.captured.attributes)

        def before_running() -> None:
            trace_returned(home, living)
            for side in sides:
                side.let_go()
            if later is not None and not self.restore.is_kept_stopped:
                self.restore.is_kept_stopped = True
                later.callback(self.restore.detach)

        self.restore.finish(before_running, last_step)
        self.new_children.close()
        self.back.is_home = True


async def migrate_back(
    home: HomeState,
    dispatcher: HomeDispatcher,
    memory: DeputyMemory,
    progress: ReportProgress,
    root_ends: contextlib.ExitStack,
) -> MoveReport:
    """Restore the body into its deputy.  On success the process runs at home, and the state is HOME.

    `memory` holds what the rounds have sent.  The orphans of a root that has ended run only when `root_ends` is closed,
    since its deputy is their parent until then.  Raises NotInPlace or another MosixError, and the body then keeps
    running on its host.
    """
    session = home.session
    assert session is not None
    began = time.monotonic()
    report = MoveReport(pid=home.pid, origin=session.node, target=home.spec.node)
    received = session.link.bytes_received
    home.step(State.RETURNING)
    home.relays.pause_input()
    attachments = Attachments()
    try:
        await progress(MoveProgress("freeze"))
        await home.at("home-returning")
        back = await capture(home, session, dispatcher, attachments)
        if dispatcher.ended is not None:
            home.record.ending = Ending(dispatcher.ended.how == "exit", dispatcher.ended.status)
        elif back.states[0].pid != home.pid:
            raise NotInPlace(home.pid, [WhyNotBack.ROOT_ENDING()])
        if home.points.is_holding:
            home.points.void(WhyLost.VOID_MOVE())
        with planned_return(home, back, memory.areas) as planned:
            check_room(home, back)
            await deliver_output(home)
            await progress(MoveProgress("copy"))
            await home.at("home-captured")
            home.points.void_for_restore()
            planned.begin(memory.areas)
            await home.at("home-refilling")
            receiving = receive_memory(session, dispatcher, planned.restore, memory)
            streamed_bytes = await home.request.cancellation.during(receiving)
            home.points.void(WhyLost.VOID_MOVE())
            if is_failing(home.run_dir, f"home-return-{home.pid}"):
                raise MosixError("fault-point", "a fault point is set")
            await planned.commit(root_ends if dispatcher.ended is not None else None)
            await home.at("home-finished")
    except BaseException as failure:
        await _stay_away(home, dispatcher)
        if isinstance(failure, TimeoutError):
            raise MoveStalled(home.pid, "to its home", failure, f"at node {session.node}") from None
        if isinstance(failure, InPlaceRestoreFailed):
            raise NotInPlace(home.pid, [WhyNotBack.RESTORE_FAILED(error=failure.why)]) from failure
        raise
    finally:
        attachments.close()
    report.frozen_ms = report.total_ms = (time.monotonic() - began) * 1e3
    report.bytes = session.link.bytes_received - received + streamed_bytes
    report.fed, report.terminal = back.needs_shim, home.job_control.device
    report.used_s = home.description.end_stay(home.pid)
    session.link.post(Finish())
    return report


async def capture(
    home: HomeState, session: HostSession, dispatcher: HomeDispatcher, attachments: Attachments | None = None
) -> Return:
    """Have the host stop the body and send its state, for a recovery point unless there are `attachments` to fill.

    Input must be paused.  Raises MosixError, OSError, TimeoutError.
    """
    await home.before_freeze(session, is_dumped=False)
    is_for_point = attachments is None
    own = home.spec.profile.processor
    registers = own.xsave if own is not None and session.destination.has_other_registers(own) else ()
    session.link.post(Capture(is_for_point, home.is_recalled and not is_for_point, registers))
    checked_bytes = session.link.bytes_received
    while not isinstance(answer := await dispatcher.next_answer(), Captured):
        if isinstance(answer, AttachmentData) and attachments is not None:
            attachments.write(answer)
        if session.link.bytes_received > checked_bytes + _UNCHECKED_BYTES:
            checked_bytes = session.link.bytes_received
            if free_bytes() < 2 * _UNCHECKED_BYTES:
                raise MosixError(
                    "no-memory", f"Its home node lacks the memory; process {home.pid} goes on where it is."
                )
    states = [_decoded(home.pid, raw) for raw in (answer.state, *answer.members)]
    return Return(session, answer, states, attachments or Attachments())


async def deliver_output(home: HomeState) -> None:
    """Write all output that has reached the relays.  Raises NotInPlace if a reader does not take it."""
    if not (await home.relays.written(OUTPUT_TIMEOUT_S) or home.relays.widen()):
        raise NotInPlace(home.pid, [WhyNotBack.OUTPUT_UNREAD()])


@contextlib.contextmanager
def planned_return(
    home: HomeState, back: Return, precopied: Mapping[int, Sequence[Run]] | None = None
) -> Iterator[PlannedReturn]:
    """Plan the restore of `back`.  Unless that is committed in the context, the processes are deputies again after it.

    `precopied`: by PID, where the deputies have pages of the rounds.  Raises NotInPlace, another MosixError or OSError.
    """
    home.ids_away.close()
    home.originals.allow_exits()
    end_outdated_deputies(home, back)
    new_children = NewChildren(home.originals.descendants.forked)
    if home.originals.deputy is not None and home.originals.deputy.pid != home.pid:  # a successor
        new_children.ancestors[home.originals.deputy.pid] = home.pid
    restore: TreeRestore | None = None
    pauses = PauseRule(is_allowed=home.spec.pause_for_ids)
    with contextlib.closing(KindContexts()) as returning, pauses.applied(home.pid):
        try:
            sides = returning.enter(kind.returning(back) for kind in home.kinds)
            born = _new_children(home, back)
            new_children.create_deputies(born, back.states[0].kin, home.deputies, precopied)
            restore = _plan(home, back, sides, new_children)
            yield PlannedReturn(home, back, sides, restore, new_children)
        finally:
            if not back.is_home:
                if restore is not None:
                    restore.abort()
                new_children.give_up()


def rehearse_return(home: HomeState, back: Return) -> None:
    """Raise like `planned_return`, but fork no deputies: a tree with new children is checked only in part."""
    with contextlib.closing(KindContexts()) as returning:
        sides = returning.enter(kind.returning(back) for kind in home.kinds)
        if not _new_children(home, back):
            _plan(home, back, sides, NewChildren())


def _plan(home: HomeState, back: Return, sides: list[ReturnSide], new_children: NewChildren) -> TreeRestore:
    restore = plan_restore(home, back, sides, new_children)
    if reasons := restore.plan():
        raise NotInPlace(home.pid, reasons)
    return restore


def _new_children(home: HomeState, back: Return) -> list[int]:
    """The children forked on the host.  Raises NotInPlace if the tree is known not to be restorable in place."""
    born = forked_on_host(home, back)
    reasons = [*back.reasons, *register_reasons(back.states)]
    if is_failing(home.run_dir, f"home-in-place-{home.pid}"):
        reasons.append(WhyNotBack.RESTORE_FAILED(error="a fault point is set"))
    if reasons:
        raise NotInPlace(home.pid, reasons)
    return born


def _decoded(pid: int, raw: bytes) -> BodyState:
    try:
        return decode_state(raw)
    except (msgspec.MsgspecError, ValueError) as error:
        raise NotInPlace(pid, [WhyNotBack.UNREADABLE_STATE(error=str(error))]) from None


async def _stay_away(home: HomeState, dispatcher: HomeDispatcher) -> None:
    """After a failed restore in place: resume the body."""
    home.settle(State.AWAY)
    with contextlib.suppress(LinkLost):
        await dispatcher.resume_guest()
    home.resume()
