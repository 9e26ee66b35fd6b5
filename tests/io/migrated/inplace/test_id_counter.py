"""An unprivileged process gets chosen ids for its children and threads, while other processes fork all the time."""

import contextlib
import os
import signal
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from migrated.inplace import id_counter
from migrated.inplace.id_claims import IdClaim
from migrated.inplace.reserve_pids import read_counter
from migrated.inplace.restore_threads import clone_with_id, match_threads
from migrated.ptrace.tracee import Tracee
from tests.support.forking_neighbour import forking_neighbours

pytestmark = pytest.mark.root
CLONE_PTRACE = 0x2000


@pytest.fixture
def parent() -> Iterator[Tracee]:
    with subprocess.Popen(["sleep", "600"], user=65534) as process:
        os.setpriority(os.PRIO_PROCESS, process.pid, -3)
        tracee = Tracee(process.pid, die_with_us=True)
        tracee.stop()
        tracee.prepare()
        yield tracee
        tracee.close()
        process.kill()


@pytest.fixture
def ids(tmp_path: Path) -> Iterator[range]:
    with contextlib.closing(IdClaim(tmp_path)) as claim, forking_neighbours():
        yield claim.begin(64)


def scheduling(tid: int) -> tuple[int, int]:
    return os.sched_getscheduler(tid), os.getpriority(os.PRIO_PROCESS, tid)


def test_every_child_gets_its_id(parent: Tracee, ids: range) -> None:
    for wanted in ids:
        child = clone_with_id(parent, CLONE_PTRACE | signal.SIGCHLD, wanted, parent.discard_child, wait_s=0)
        assert child is not None, "another process has taken the id"
        parent.discard_child(child)
        assert child.tid == wanted


def test_every_thread_gets_its_id_and_no_priority_changes(parent: Tracee, ids: range) -> None:
    threads, theirs, ours = [parent], scheduling(parent.tid), scheduling(os.getpid())
    try:
        match_threads(parent.tid, threads, {parent.tid, *ids}, Tracee.prepare)
        assert set(map(int, os.listdir(f"/proc/{parent.tid}/task"))) == {parent.tid, *ids}
        assert {scheduling(thread.tid) for thread in threads} == {theirs}
        assert scheduling(os.getpid()) == ours
        assert read_counter()[0] not in range(ids.start, ids.stop + 500), "home counts on where it was"
    finally:
        match_threads(parent.tid, threads, {parent.tid}, Tracee.prepare)


@pytest.mark.parametrize("is_allowed", [True, False], ids=["allowed", "turned-off"])
def test_the_machine_is_paused_only_if_the_rule_says_so(parent: Tracee, tmp_path: Path, is_allowed: bool) -> None:
    rule = id_counter.PauseRule(is_allowed)
    with contextlib.closing(IdClaim(tmp_path)) as claim, rule.applied(parent.tid):
        attempt = next(id_counter.attempts(claim.begin(64)[0], parent.tid))
        parent.discard_child(parent.clone(CLONE_PTRACE | signal.SIGCHLD, attempt))
    assert rule.pauses == is_allowed
    assert scheduling(parent.tid) == (os.SCHED_OTHER, -3)


def test_a_stalled_attempt_lets_the_others_go_on_but_keeps_the_id_free(parent: Tracee, ids: range) -> None:
    with next(id_counter.attempts(ids[0], parent.tid)):
        time.sleep(0.05)
        subprocess.run(["true"], check=True, timeout=60)
    assert not any(os.path.exists(f"/proc/{one}") for one in ids)
