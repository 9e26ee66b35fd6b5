"""A thread's CPU affinity is the same after a visit to nodes with fewer or other processors.

So are the settings that are changed at home during a move.
"""

import contextlib
import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from omlab.node import Node
from omlab.process import NodeProcess
from tests.e2e.conftest import PYTHON, ask, migrate, start
from tests.support.clusters import own_cluster, stay
from tests.support.fault_lab import held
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


SETTINGS = "os.nice(0), seen(0), __import__('resource').getrlimit(7)[0]"


def steer(home: Node, pid: int | str) -> str:
    """Change all three settings at home.  Returns what SETTINGS must then give."""
    commands = f"taskset -pc {SECOND} {pid} && renice -n 3 {pid} && prlimit --nofile=777: --pid {pid}"
    home.run(["sh", "-c", commands], user="om")
    return f"(3, [[{SECOND}]], 777)"


@pytest.mark.parametrize(
    ("way", "step"),
    [
        ((3,), "home-ready"),
        slow((2, 3), "home-onward-ready"),
        ((2, 3), "home-onward-committed"),
        slow((2, "home"), "home-returning"),
        ((2, "home"), "home-refilled"),
    ],
)
def test_settings_that_are_changed_during_a_move_are_kept(
    home: Node, job: NodeProcess, way: tuple[int | str, ...], step: str
) -> None:
    for node in way[:-1]:
        migrate(home, job, node)
    with ThreadPoolExecutor(1) as thread:
        with held(home, step) as reached:
            moving = thread.submit(migrate, home, job, way[-1])
            assert reached(moving.done)
            expected = steer(home, job.pid)
        moving.result()
    home.wait_for(lambda: ask(job, SETTINGS) == expected, "the changes in the process")


@pytest.mark.parametrize("node", [slow(3), "home"])
def test_settings_that_are_changed_just_before_a_move_are_kept(home: Node, job: NodeProcess, node: int | str) -> None:
    migrate(home, job, 2)
    ask(job, "__import__('resource').setrlimit(1, (1 << 30, 1 << 31))")
    expected = steer(home, job.pid)
    migrate(home, job, node)
    home.wait_for(lambda: ask(job, SETTINGS) == expected, "the changes in the process")
    assert ask(job, "__import__('resource').getrlimit(1)") == str((1 << 30, 1 << 31))


def test_a_limit_on_its_cpu_time_brings_the_job_home(home: Node, job: NodeProcess) -> None:
    migrate(home, job, 2)
    home.run(["prlimit", "--cpu=700:800", "--pid", str(job.pid)], user="om")
    home.wait_for(lambda: not home.path_of(f"/run/openmosix/away/{job.pid}").exists(), "the recall")
    assert ask(job, "__import__('resource').getrlimit(0)") == "(700, 800)"


def test_renice_reaches_a_child_that_has_just_been_forked_away(home: Node, job: NodeProcess) -> None:
    migrate(home, job, 2)
    child = ask(job, "(kid := child()).pid")
    steer(home, child)
    home.wait_for(lambda: ask(job, f"os.getpriority(os.PRIO_PROCESS, {child})") == "3", "the change in the child")
