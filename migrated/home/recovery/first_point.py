"""Reads a job's first recovery point from its frozen originals, while the body already runs.

That costs no traffic and no standstill, and a short job needs no other point.
"""

import contextlib
import os
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from migrated.core.deleted_suffix import DELETED
from migrated.core.reasons.losing import WhyLost
from migrated.deputy.pending_signals import PendingFilter
from migrated.home.recovery.obstacles import NoPoint, check_contents, check_mappings, reason_of
from migrated.home.recovery.page_log import PageLog
from migrated.home.recovery.pinned_files import PinnedFiles
from migrated.home.recovery.saved_point import SavedPoint, SavedTree
from migrated.home.state import HomeState, HostSession
from migrated.inplace.displaced_watches import find_displaced
from migrated.inplace.sessions import read_relations
from migrated.inplace.snapshot import BodySnapshot, set_remaining_timeouts
from migrated.probe.forked_memory import read_forked_memory
from migrated.probe.sched_attributes import read_attributes
from migrated.probe.tree_memory import estimated_bytes
from migrated.ptrace.fd_state import find_shared
from migrated.ptrace.freezer import Freezer
from migrated.ptrace.process_state import BodyState, encode_state
from migrated.ptrace.seize import release_all, seize_tree
from migrated.wire.fault_points import fault_point_blocking
from migrated.wire.messages import Captured
from omprotocol.errors import MosixError

FIRST_POINT_BYTES_MAX: Final = 128 << 20
"""The body gets no input or signal while the originals are read.  A larger tree gets its first point from its host."""
_SIGINFO: Final = struct.Struct("=i4xi")  # si_signo, si_code


class _OriginalSnapshot(BodySnapshot):
    """Stays attached even after a failure: an original must not run an instruction while its body does."""

    def release(self, kill: bool) -> None:
        for tracee in self._tracees:
            with contextlib.suppress(OSError, MosixError):
                tracee.put_back()


def take_first_point(home: HomeState, session: HostSession, freezer: Freezer) -> None:
    """Complete the point that began with the commit, or void it.  The originals stay frozen.  Blocks."""
    if not isinstance(point := home.points.point, SavedPoint):
        return
    home.lock.effect()  # the death of this shim kills the originals that it traces
    try:
        point.tree = _save(home, session, freezer)
    except Exception as error:
        home.points.void(reason_of(error))


def check_first_point(home: HomeState) -> None:
    """Once the deputies are in place: void the first point unless it could be restored into them."""
    if (point := home.points.point) is not None:
        try:
            point.check()
        except Exception as error:
            home.points.void(reason_of(error))


def _save(home: HomeState, session: HostSession, freezer: Freezer) -> SavedTree:
    processes = home.tree.all_processes
    pids = [one.facts.pid for one in processes]
    is_large = estimated_bytes([one.facts for one in processes]) > FIRST_POINT_BYTES_MAX
    shares_with_parent = home.worker.shares_semaphores or home.tree.dormant or home.tree.dormant_memory
    if is_large or home.tree.zombies or home.description.stopped_in_image or shares_with_parent:
        raise NoPoint(WhyLost.NO_POINT_YET())
    check_mappings(pids)
    kin, forked = read_relations(set(pids)), read_forked_memory(pids)
    log = PageLog(Path(home.spec.state_dir), home.points.terms.max_bytes)
    with contextlib.closing(log), _stopped(pids, freezer) as snapshots:
        fault_point_blocking(home.spec.run_dir, "home-first-point")
        set_remaining_timeouts(snapshots, home.record.waits)
        states = {pid: snapshot.state for pid, snapshot in snapshots.items()}
        states[home.pid].kin, states[home.pid].forked = kin, forked
        check_contents(home, session, list(states.values()))
        captured = _describe(home, states)
        told: set[tuple[int, int]] = set()
        for pid, snapshot in snapshots.items():
            for address, data in snapshot.pages(told):
                log.write_pages(pid, address, data)
        return SavedTree(captured, set(pids), PinnedFiles(home.pid, list(states.values())), log.cut({}))


@contextlib.contextmanager
def _stopped(pids: list[int], freezer: Freezer) -> Iterator[dict[int, BodySnapshot]]:
    held = seize_tree(pids, freezer)
    snapshots: dict[int, BodySnapshot] = {}
    try:
        if len(held) < len(pids):
            raise NoPoint(WhyLost.VOID_CHILD())
        for pid, tracees in held.items():
            snapshots[pid] = _OriginalSnapshot(pid, held=tracees)
        yield snapshots
    finally:
        for snapshot in snapshots.values():
            snapshot.release(kill=False)
        freezer.refreeze()
        release_all([tracee for tracees in held.values() for tracee in tracees])


def _describe(home: HomeState, states: dict[int, BodyState]) -> Captured:
    """What a host would have answered to Capture at the moment of the dump."""
    if any(file.link.endswith(DELETED) for state in states.values() for file in state.files):
        raise NoPoint(WhyLost.POINT_LACKS(what="deleted file"))
    for one in home.tree.all_processes:
        pid, positions = one.facts.pid, {entry.fd: entry.position for entry in one.descriptors}
        for file in states[pid].files:
            file.offset = positions[file.fd]  # the body is already moving those that it shares with home
            file.keeps_offset = True
        in_image = (
            home.description.signals_in_image
            if pid == home.pid
            else home.originals.descendants.members[pid].signals_in_image
        )
        _leave_late_signals(states[pid], in_image)
    find_shared(states)
    find_displaced({pid: state.files for pid, state in states.items()}, {pid: pid for pid in states})
    root, *members = map(encode_state, states.values())
    links = {relay.number: os.readlink(f"/proc/self/fd/{relay.fd}") for relay in home.relays.relays}
    captured = Captured(root, {}, {}, links, members, processors=0)
    captured.attributes = read_attributes(states)
    for kind in home.kinds:
        if what := kind.save_originals(captured, states):
            raise NoPoint(WhyLost.POINT_LACKS(what=what))
    return captured


def _leave_late_signals(state: BodyState, in_image: list[int]) -> None:
    """Remove the signals that have arrived since the dump.  The deputy forwards them, which logs them."""
    main = state.threads[0]
    queued = [_SIGINFO.unpack_from(info) for info in (*state.pending, *main.pending)]
    forwarded = PendingFilter(in_image, queued)
    state.pending = [info for info in state.pending if not forwarded.passes(*_SIGINFO.unpack_from(info))]
    main.pending = [info for info in main.pending if not forwarded.passes(*_SIGINFO.unpack_from(info))]
