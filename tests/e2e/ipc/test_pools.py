"""The workers of Python's pools move one by one: their semaphores and the pipes that these guard stay at home."""

import contextlib
import os
import random
import signal
import time

import pytest

from omlab.cluster import Cluster
from omlab.node import Node
from tests.e2e.conftest import PYTHON, ask, read_line, start
from tests.support.clusters import ask as request
from tests.support.fault_lab import resetting
from tests.support.tiers import slow
from tests.support.wide_python import AS_IF_WIDE

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
FAULTS = ("move on", "return", "recall", "save", "signals", "stop", "cut", "reset")


def where(home: Node, pid: int | str) -> int:
    return int(home.run(["cat", f"/run/openmosix/hpc/pid/{pid}/where"]).stdout)


@pytest.mark.parametrize(
    ("kind", "moves"),
    [
        ("fork", [(0, 2), (1, 3), (0, 3), (1, 0), (1, 2)]),
        slow("spawn", [(0, 2), (0, 0)]),
        slow("forkserver", [(0, 2)]),
        ("futures", [(0, 2)]),
        slow("queues", [(0, 2), (1, 2), (0, 3), (1, 0)]),
    ],
)
def test_busy_workers_move_and_no_message_is_damaged(home: Node, kind: str, moves: list[tuple[int, int]]) -> None:
    with contextlib.closing(start(home, PYTHON, "/tmp/pool.py", kind, user="om")) as pool:
        workers = ask(pool, "workers").split()
        for worker, node in moves:
            home.run(["migrate", workers[worker], str(node or "home")], user="om")
            assert ask(pool, "progress") == "yes", home.path_of("/tmp/stderr-om").read_text()
            assert where(home, workers[worker]) == node
        assert ask(pool, "end") == "0 0 0"


@pytest.mark.parametrize(
    ("kind", "seed"),
    [
        ("fork", 1),
        slow("futures", 2),
        slow("joblib", 3, needs=("python3-joblib",)),
        slow("queues", 4),
        slow("forkserver", 5),
    ],
)
def test_no_task_of_a_wide_pool_is_lost_or_given_twice(cluster: Cluster, kind: str, seed: int) -> None:
    """OPENMOSIX_POOL_SEED chooses other orders, victims and moments."""
    home, draw = cluster.nodes[1], random.Random(f"{seed} {os.environ.get('OPENMOSIX_POOL_SEED')}")
    with contextlib.closing(start(home, *AS_IF_WIDE, PYTHON, "/tmp/pool.py", kind, user="om")) as pool:
        victims = [int(pid) for pid in ask(pool, "workers").split()[:2]]
        for fault in draw.sample(FAULTS, len(FAULTS)):
            for pid in victims:
                if where(home, pid) in (0, 1):
                    request(home, "migrate", pid=pid, to=draw.choice((2, 3)))
            time.sleep(draw.uniform(0.1, 0.3))
            _inflict(fault, cluster, pool.pid, draw.choice(victims))
            assert ask(pool, "progress") == "yes", (fault, home.path_of("/tmp/stderr-om").read_text())
        assert ask(pool, "end") == "0 0 0"


def _inflict(fault: str, cluster: Cluster, main: int, worker: int) -> None:
    home = cluster.nodes[1]
    host = cluster.nodes[where(home, worker)]
    match fault:
        case "move on":
            request(home, "migrate", pid=worker, to=5 - host.number)
        case "return":
            request(home, "migrate", pid=worker, to="home")
        case "recall":
            home.run(["kill", "-USR2", str(worker)])
            home.wait_for(lambda: where(home, worker) in (0, 1), "the recall")
        case "save":
            home.run(["migrate", str(main), "checkpoint", "/tmp/pool.ckpt"], user="om")
            home.path_of("/tmp/pool.ckpt").unlink()
        case "signals":
            home.run(["sh", "-c", f"for i in $(seq 40); do kill -USR1 {worker}; sleep 0.005; done"])
        case "stop":
            home.run(["sh", "-c", f"kill -STOP {worker}; sleep 0.5; kill -CONT {worker}"])
        case "cut":
            host.link("down")
            time.sleep(0.3)
            host.link("up")
        case "reset":
            with resetting(host) as resets:
                home.wait_for(resets, "a reset")


@pytest.mark.slow
def test_a_wide_queue_behaves_as_at_home_and_its_lock_stays_there(cluster: Cluster) -> None:
    home, host = cluster.nodes[1], cluster.nodes[2]
    with contextlib.closing(start(home, *AS_IF_WIDE, PYTHON, "/tmp/queue_cases.py", user="om")) as job:
        request(home, "migrate", pid=(child := int(read_line(job))), to=2)
        for case in ("idle", "time_outs", "sizes", "slow_writer", "slow_reader", "threads", "interrupted", "ends"):
            host.delay(100 if case == "interrupted" else 0)
            assert ask(job, case) == "right", home.path_of("/tmp/stderr-om").read_text()
        assert where(home, child) == 2
        assert ask(job, "terminated") == "right", home.path_of("/tmp/stderr-om").read_text()


_ONE_WORKER = """
import multiprocessing, os
with multiprocessing.Pool(1) as pool:
    print("ready", pool.apply(os.getpid), sep="\\n", flush=True)
    input()
    print(sum(pool.map(abs, range(5), 1)), flush=True)
    input()
"""


@pytest.mark.parametrize(("option", "is_adapted"), [("-s", True), ("-E", False)])
def test_a_worker_without_the_fast_queue_is_named(home: Node, option: str, is_adapted: bool) -> None:
    command = "sh", "-c", 'mostime "$@" 2>&1', "-", *AS_IF_WIDE, PYTHON, option, "-c", _ONE_WORKER
    with contextlib.closing(start(home, *command, user="om")) as pool:
        request(home, "migrate", pid=(worker := int(read_line(pool))), to=2)
        assert ask(pool, "go") == "10"
        explained = request(home, "explain", pid=worker)["text"]
        assert ask(pool, "end").startswith("mostime: ")
        report = list(iter(lambda: read_line(pool), ""))
    for lines in explained, report:
        assert any("lacks the fast queue" in line for line in lines) != is_adapted, lines


_ENDED_POOL = """
import multiprocessing, signal, time
signal.signal(signal.SIGINT, signal.default_int_handler)
with multiprocessing.Pool(2) as pool:
    print("ready", *(worker.pid for worker in multiprocessing.active_children()), sep="\\n", flush=True)
    input()
    for number, _ in enumerate(pool.imap(time.sleep, [0.01] * 10000)):
        if number == 20 and input("busy\\n") == "terminate":
            break
"""


@pytest.mark.parametrize("ending", ["terminate", "Ctrl-C"])
def test_a_wide_pool_ends_with_its_workers_away(home: Node, ending: str) -> None:
    with contextlib.closing(start(home, *AS_IF_WIDE, PYTHON, "-c", _ENDED_POOL, user="om")) as pool:
        workers = [int(read_line(pool)), int(read_line(pool))]
        for pid in workers:
            request(home, "migrate", pid=pid, to=2)
        assert ask(pool, "go") == "busy"
        if ending == "terminate":
            assert ask(pool, ending) == ""
        else:
            home.run(["sh", "-c", f"kill -INT -{pool.pid}"], user="om")
        assert pool.wait() == (0 if ending == "terminate" else -signal.SIGINT)
        assert not any(home.path_of(f"/proc/{pid}").exists() for pid in workers)
