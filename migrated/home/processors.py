"""The steps of a home shim's moves that concern unequal processors.  See docs/dev/processors.md."""

import contextlib
from collections.abc import Iterable

from migrated.core import xsave
from migrated.core.commit_states import State
from migrated.core.errors import InPlaceRestoreFailed, ProcessGone
from migrated.core.reasons.returning import WhyNotBack
from migrated.core.reasons.staying import Why
from migrated.home.freeze import FREEZE_TIMEOUT_S, temporary_freezer
from migrated.home.state import HomeState
from migrated.linux.cpuid import this_processor
from migrated.probe.maps import read_threads
from migrated.probe.relatives import waits_in_vfork
from migrated.probe.status import descendants
from migrated.probe.thread_activity import until_asleep
from migrated.probe.timed_waits import read_waits, write_time_left
from migrated.processors.at_home import HomeTracing, TracedTree, take_over, tracers_of
from migrated.processors.loader import enlarge_save_area, save_area_bytes
from migrated.ptrace.freezer import Freezer
from migrated.ptrace.process_state import BodyState
from migrated.resources.interface.errors import CannotMove
from omprotocol.reason import Reason


async def take_over_tracing(home: HomeState) -> None:
    """Before a move out: become the tracer of the processes that earlier shims trace.  Raises MosixError, OSError."""
    if not tracers_of([home.pid, *descendants(home.pid)]):
        return
    try:
        async with temporary_freezer(home) as freezer:
            waits = read_waits([home.pid, *descendants(home.pid)])
            freezer.freeze_tree(lambda: descendants(home.pid), FREEZE_TIMEOUT_S)
            home.record.waits = write_time_left(waits)
            if any(map(waits_in_vfork, freezer.tree)):  # such a thread cannot be stopped
                raise CannotMove(home.pid, [Why.CHILD_IN_VFORK()])
            for tracer, pids in tracers_of(freezer.tree).items():
                trees = await take_over(home.run_dir, tracer, pids, freezer)
                _trace(home, pids, trees)
                _until_frozen_again(freezer)
    finally:
        if home.state is not State.LOCAL:
            home.settle(State.LOCAL)


def _trace(home: HomeState, pids: list[int], trees: Iterable[TracedTree] = ()) -> None:
    if home.tracing is None:
        home.tracing = HomeTracing(home.run_dir, TracedTree(home.description.processors), home.spec.grace_s)
        home.linger(home.tracing.until_released)
    own = home.tracing.tree
    for tree in trees:
        own.history.merge(tree.history)
        own.waits_since_s, own.asked_s = own.waits_since_s or tree.waits_since_s, max(own.asked_s, tree.asked_s)
    home.tracing.attach(pids)


def untrace_frozen(home: HomeState, freezer: Freezer) -> None:
    """Before the dump: CRIU needs the frozen tree for itself.  Raises MosixError, OSError, TimeoutError."""
    if home.tracing is not None:
        home.tracing.detach_frozen(freezer)
        _until_frozen_again(freezer)


def _until_frozen_again(freezer: Freezer) -> None:
    freezer.freeze(FREEZE_TIMEOUT_S)
    for pid in freezer.tree:
        with contextlib.suppress(ProcessGone):
            until_asleep(read_threads(pid))


def register_reasons(states: Iterable[BodyState]) -> list[Reason]:
    """Why the registers of these processes do not fit into home's processor; empty if they do."""
    layout = this_processor().xsave
    threads = (thread for state in states for thread in state.threads)
    is_lost = any(xsave.would_lose_data(thread.xstate, thread.xsave_layout, layout) for thread in threads)
    return [WhyNotBack.WIDER_REGISTERS()] if is_lost else []


def repair_loaders(home: HomeState, pids: Iterable[int]) -> None:
    """In a restore in place, once the memory is written.  Raises InPlaceRestoreFailed, OSError."""
    if home.description.processors.has_other_layout_than(home.spec.profile.processor):
        for pid in pids:
            if not enlarge_save_area(pid, save_area_bytes(this_processor())):
                raise InPlaceRestoreFailed(pid, Why.UNKNOWN_LOADER())


def trace_returned(home: HomeState, pids: list[int]) -> None:
    """At the end of a restore in place, while the processes are still held."""
    if home.description.processors.exceeds(home.spec.profile.processor):
        _trace(home, pids)
        assert home.tracing is not None
        home.tracing.tree.waits_since_s = home.tracing.tree.asked_s = 0.0
