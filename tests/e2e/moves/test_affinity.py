"""A thread's CPU affinity is the same after a visit to nodes with fewer or other processors."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator

import pytest

from omlab.node import Node
from omlab.process import NodeProcess
from tests.e2e.conftest import PYTHON, ask, migrate, start
from tests.support.clusters import own_cluster, stay
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
FIRST, SECOND = (sorted(os.sched_getaffinity(0)) * 2)[:2]
BOTH = sorted({FIRST, SECOND})
JOB = """\
import os, subprocess, sys, threading
def thread():
    (made := threading.Thread(target=threading.Event().wait, daemon=True)).start()
    return made.native_id
def child():
    return subprocess.Popen(["cat"], stdin=subprocess.PIPE)
def seen(*ids):
    return [sorted(os.sched_getaffinity(one)) for one in ids]
print("ready", flush=True)
for line in iter(sys.stdin.readline, ""):
    print(eval(line), flush=True)
"""


@pytest.fixture(scope="module")
def home(run_label: str) -> Iterator[Node]:
    """Node 1 has two processors, node 2 the first of them, node 3 the second."""
    with own_cluster(3, f"{run_label}-affinity", cores=[f"{FIRST},{SECOND}", str(FIRST), str(SECOND)]) as made:
        stay(*made.nodes.values())
        yield made.nodes[1]


@pytest.fixture
def job(home: Node) -> Iterator[NodeProcess]:
    with contextlib.closing(start(home, PYTHON, "-c", JOB, user="om")) as process:
        yield process


@pytest.mark.parametrize("pinned", [slow(BOTH), [SECOND]], ids=["never set", "set"])
def test_threads_and_children_made_away_inherit_the_affinity_of_home(
    home: Node, job: NodeProcess, pinned: list[int]
) -> None:
    ask(job, f"os.sched_setaffinity(early := thread(), [{FIRST}])")
    if pinned != BOTH:
        ask(job, f"os.sched_setaffinity(0, {pinned})")
    migrate(home, job, 2)
    ask(job, "(late := thread(), kid := child())")
    migrate(home, job, 3)
    ask(job, "(last := thread(), kid2 := child())")
    migrate(home, job, "home")
    assert ask(job, "seen(early, 0, late, kid.pid, last, kid2.pid)") == str([[FIRST], *[pinned] * 5])


def test_taskset_at_home_counts_although_it_changes_nothing_on_the_host(home: Node, job: NodeProcess) -> None:
    migrate(home, job, 2)
    home.run(["sh", "-c", f"taskset -pc {SECOND} {job.pid} && renice -n 3 {job.pid}"], user="om")
    home.wait_for(lambda: ask(job, "os.nice(0)") == "3", "the changes on the host")
    migrate(home, job, "home")
    assert ask(job, "seen(0)") == str([[SECOND]])
