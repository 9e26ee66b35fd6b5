"""Ordinary users' jobs spread over the cluster automatically, unless that is forbidden."""

import asyncio
import json
import shutil
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from balancer.facts import MoveTo
from balancer.returns import LEAST_WINDOW_S, START_CPU_S
from balancer.ring import load_dump
from balancer.simulate.main import main as omsim
from bench import shapes_job
from migrated.wire.request_socket import send_request
from migrated.wire.requests import ShimStatus, StatusRequest
from omlab.cluster import Cluster
from omlab.node import Node
from omlab.node_root import ORDINARY_HOME
from omlab.process import PIPE, NodeProcess
from omprotocol.control import request
from omprotocol.paths import Paths
from tests.e2e.conftest import PYTHON, ask, migrate, start
from tests.support.clusters import ask as ask_daemon
from tests.support.clusters import own_cluster

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse, pytest.mark.timeout(300)]
NODES = 2
JOBS = 4
QUOTA_PERCENT = 60
SPREAD_S = 90.0
SPIN = "while True: pass"
LATE_POOL = """
import multiprocessing, os, sys, time
def spin():
    while not all(map(os.path.exists, sys.argv[1:])):
        time.sleep(0.1)
    while True:
        pass
input("ready\\n")
workers = [multiprocessing.Process(target=spin, daemon=True) for _ in range(2)]
for worker in workers:
    worker.start()
print(*(worker.pid for worker in workers), flush=True)
input()
"""
SCRIPT = """
pipeline() { python3 -ISc "
import os
block = os.urandom(1 << 16)
while not os.path.exists('$1.$$'): os.write(1, block)" | gzip -1 | gzip -1 >/dev/null; }
pipeline first
sh -c 'echo $$ $(grep Seccomp: /proc/$$/status); read go'
pipeline second
"""


@pytest.fixture
def small(run_label: str) -> Iterator[Cluster]:
    with own_cluster(NODES, f"{run_label}-balancing", quota_percent=QUOTA_PERCENT) as made:
        yield made


def _nodes_of(home: Node, pids: Iterable[int]) -> list[int]:
    """Where they run now, 0 for home."""
    paths = Paths(run_dir=home.path_of("/run/openmosix"))
    return [int(request("where", {"pid": pid}, timeout_s=30, paths=paths)["node"]) for pid in pids]


def _explain(home: Node, job: NodeProcess) -> list[str]:
    done = home.run(["mosctl", "explain", str(job.pid), "--json"], user="om")
    data = json.loads(done.stdout)["data"]
    return [*data["text"], *data["figures"]]


def _says_locked(home: Node, job: NodeProcess) -> bool:
    lines = _explain(home, job)
    assert any("locked" in line for line in lines), lines  # shown if the wait times out
    return True


def test_jobs_spread_by_themselves_unless_they_are_to_stay(small: Cluster, tmp_path: Path) -> None:
    home = small.nodes[1]
    home.run(["mosctl", "stay"])
    with ExitStack() as ends:

        def job_of(*argv: str) -> NodeProcess:
            process = home.popen(list(argv), user="om")
            ends.callback(process.close)
            ends.callback(process.kill)
            return process

        locked = job_of("mosrun", "-L", PYTHON, "-c", SPIN)
        jobs = [job_of(PYTHON, "-c", SPIN) for _ in range(JOBS)]
        pids = [job.pid for job in jobs]
        home.wait_for(lambda: "(stay)" in _explain(home, jobs[0])[0], "a decision to stay", SPREAD_S)
        assert _nodes_of(home, [locked.pid, *pids]) == [0] * (JOBS + 1)

        home.run(["mosctl", "nostay"])
        home.wait_for(lambda: 2 in _nodes_of(home, pids), "a job that has left by itself", SPREAD_S)
        assert _nodes_of(home, [locked.pid]) == [0]
        home.wait_for(lambda: _says_locked(home, locked), "the lock as the reason", SPREAD_S)
        assert all(len(_explain(home, job)) > 1 for job in jobs)
        dump = tmp_path / "decisions.json"
        dump.write_text(home.run(["mosctl", "--json", "decisions"]).stdout)
        assert any(isinstance(decision.choice, MoveTo) for decision in load_dump(dump.read_bytes()))
        assert omsim(["replay", str(dump)]) == 0
        assert all(job.poll() is None for job in [locked, *jobs])


@pytest.mark.slow
def test_workers_that_were_started_away_spread(small: Cluster) -> None:
    home, host = small.nodes.values()
    host.run(["mosctl", "stay"])
    with closing(start(home, PYTHON, "-c", LATE_POOL, user="om")) as pool:
        migrate(home, pool, 2)
        workers = set(map(int, ask(pool, "go").split()))
        home.wait_for(lambda: _reported_descendants(home, pool) == workers, "the workers in a usage report")

        host.run(["mosctl", "nostay"])
        home.wait_for(lambda: _nodes_of(home, [pool.pid]) == [0], "the return in place", SPREAD_S)
        home.wait_for(lambda: sorted(_nodes_of(home, workers)) == [0, 2], "one worker on each node", SPREAD_S)
        assert (ask(pool, "end"), pool.wait()) == ("", 0)


@pytest.mark.slow
def test_workers_that_the_balancer_has_moved_with_their_parent_spread(small: Cluster) -> None:
    """That happens by itself if the parent forks while its memory is copied."""
    home = small.nodes[1]
    with closing(start(home, PYTHON, "-c", LATE_POOL, "/tmp/work", user="om")) as pool:
        workers = set(map(int, ask(pool, "go").split()))

        def is_sent_away() -> bool:
            home.run(["migrate", str(pool.pid), "balance"])
            return _nodes_of(home, workers) == [2, 2]

        with closing(home.popen(["nomig", PYTHON, "-c", SPIN], user="om")) as load:
            home.wait_for(is_sent_away, "the move of the tree", SPREAD_S)
            load.kill()
        home.path_of("/tmp/work").touch()
        home.wait_for(lambda: sorted(_nodes_of(home, workers)) == [0, 2], "one worker on each node", SPREAD_S)
        assert (ask(pool, "end"), pool.wait()) == ("", 0)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("shape", "members"),
    [
        ("pipeline", 3),
        ("loader-child", 2),
        ("idle-child", 2),
        ("compressing-child", 3),
    ],
)
def test_one_of_two_jobs_with_children_moves_once_and_as_a_whole(small: Cluster, shape: str, members: int) -> None:
    home = small.nodes[1]
    shutil.copy(shapes_job.__file__, home.path_of("/tmp"))
    command = ["timeout", "280", PYTHON, "shapes_job.py", shape, "10000"]
    if shape == "pipeline":  # without its parent in Python, which on a slow machine is still busy and moves along
        command[2:] = "sh", "-c", " | ".join(f"{PYTHON} shapes_job.py {one} 10000" for one in ("produce", "consume"))

    def moves() -> list[dict[str, int]]:
        return list(ask_daemon(home, "moves")["nodes"]["1"]["moves"])

    def has_been_judged() -> bool:
        """By then, home has compared the job's speed, and the host has looked for workers to spread."""
        (move,) = moves()
        status = _status(home, move["pid"])
        cpu_s = status.cpu_s + sum(cpu_s for cpu_s, _ in status.member_uses.values())
        return cpu_s > START_CPU_S and move["age_s"] > 3 * LEAST_WINDOW_S

    with ExitStack() as ends:
        for _ in range(2):
            job = ends.enter_context(closing(home.popen(command, user="om", directory="/tmp")))
            ends.callback(job.kill)
        home.wait_for(lambda: bool(moves()), "a move", SPREAD_S)
        home.wait_for(has_been_judged, "some work on the host", SPREAD_S)
        (move,) = moves()
        assert (move["to_node"], 1 + len(_status(home, move["pid"]).members)) == (2, members)


@pytest.mark.slow
def test_a_large_worker_leaves_early_if_many_tasks_are_waiting(small: Cluster) -> None:
    home = small.nodes[1]
    shutil.copy(shapes_job.__file__, home.path_of("/tmp"))
    command = ["mosrun", "--wide", PYTHON, "shapes_job.py", "large-parent", "400"]
    with closing(home.popen(command, user="om", directory="/tmp")) as job:
        home.wait_for(lambda: ask_daemon(home, "moves")["nodes"]["1"]["moves"], "a move", SPREAD_S)
        decisions = load_dump(home.run(["mosctl", "--json", "decisions"]).stdout.encode())
        job.kill()
    first = next(one for one in decisions if isinstance(one.choice, MoveTo))
    (worker,) = (one for one in first.view.processes if one.pid == first.choice.pid)
    assert worker.queued is not None
    assert worker.cpu_s < 1.0 < 10.0 < worker.queued.left_s


@pytest.mark.slow
@pytest.mark.parametrize("shell", ["dash", "bash"])
def test_a_script_leaves_for_each_pipeline_and_starts_its_next_command_at_home(small: Cluster, shell: str) -> None:
    home = small.nodes[1]
    with ExitStack() as ends:
        for _ in range(2):  # so that the pipeline is half of the load, and worth a move as a whole
            ends.enter_context(home.popen(["nomig", PYTHON, "-c", SPIN], user="om"))
        script = ends.enter_context(home.popen([shell, "-c", SCRIPT], user="om", stdin=PIPE, stdout=PIPE))
        home.wait_for(lambda: _nodes_of(home, [script.pid]) == [2], "the first pipeline away", SPREAD_S)
        home.path_of(f"{ORDINARY_HOME}/first.{script.pid}").touch()
        pid, _, has_filter = script.stdout.readline().split()
        assert has_filter == b"0"
        assert f"PPid:\t{script.pid}\n" in home.path_of(f"/proc/{int(pid)}/status").read_text()

        home.wait_for(lambda: _nodes_of(home, [script.pid]) == [0], "the report of the return")
        script.stdin.write(b"\n")
        home.wait_for(lambda: _nodes_of(home, [script.pid]) == [2], "the second pipeline away", SPREAD_S)
        home.path_of(f"{ORDINARY_HOME}/second.{script.pid}").touch()
        assert script.wait() == 0


def _reported_descendants(home: Node, root: NodeProcess) -> set[int]:
    return set(_status(home, root.pid).member_uses)


def _status(home: Node, pid: int) -> ShimStatus:
    work_dir = home.path_of(f"/run/openmosix/away/{pid}")
    answer = asyncio.run(send_request(work_dir, StatusRequest(), ShimStatus))
    assert answer is not None
    assert answer.result is not None
    return answer.result
