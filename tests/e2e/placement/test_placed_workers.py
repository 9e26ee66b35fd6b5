"""Under --wide, the workers of a pool that begin with an exec start on a host, and are served there as moved ones are.

Home has one processor and the host sixteen, both emulated.  No process is moved away, so a worker there was placed.
"""

import contextlib
import itertools
import shutil
from collections.abc import Iterator
from typing import NamedTuple

import pytest

from omlab.cluster import Cluster
from omlab.node import DAEMON_LOG, Node
from omlab.process import NodeProcess
from tests.e2e.conftest import PROGRAMS, PYTHON, ask, read_line, start
from tests.e2e.placement import exacting_daemon
from tests.support.clusters import ask as request
from tests.support.clusters import configure, own_cluster, wait_for_map
from tests.support.fault_lab import failing
from tests.support.placed_lab import PATIENT, PLACING_DAEMON, is_placed, processes_named, wait_until_placing
from tests.support.recovery_lab import crash, losses, outlook
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse, pytest.mark.timeout(300)]
_numbers = itertools.count()


class Pool(NamedTuple):
    process: NodeProcess
    script: str
    placed: list[int]


@pytest.fixture(scope="module")
def lab(run_label: str) -> Iterator[Cluster]:
    with own_cluster(2, f"{run_label}-workers", start_daemon=False, real_time=True) as cluster:
        with contextlib.ExitStack() as daemons:
            for node, cpus in zip(cluster.nodes.values(), ("1", "16"), strict=True):
                configure(node, f"{PATIENT}[migration]\npoint_share = 0.3\n")
                command, emulated = (
                    [*PLACING_DAEMON, exacting_daemon.__file__, "-n", "-i", "eth1"],
                    {"OPENMOSIX_EMULATED_CPUS": cpus},
                )
                daemons.enter_context(node.popen(command, stdout=DAEMON_LOG, stderr=DAEMON_LOG, environment=emulated))
            wait_for_map(cluster)
            wait_until_placing(cluster.nodes[1])
            yield cluster


@pytest.fixture
def home(lab: Cluster) -> Node:
    return lab.nodes[1]


def _stay(home: Node, value: bool) -> None:
    """While home has `stay`, its balancer brings no worker home."""
    request(home, "admin.set", name="stay", value=value)


def _start(home: Node, script: str, kind: str) -> NodeProcess:
    _stay(home, False)
    shutil.copy(PROGRAMS / "wide_pool.py", home.path_of(script))
    return start(home, "env", "OPENMOSIX_EMULATED_CPUS=1", "mosrun", "--wide", PYTHON, script, kind, user="om")


@contextlib.contextmanager
def placed_pool(home: Node, kind: str = "pool", *, is_held: bool = False) -> Iterator[Pool]:
    """The first run of a new script.  On a busy machine a start may be too late, and another script is then tried."""
    with contextlib.ExitStack() as stack:

        def attempt() -> Pool | None:
            stack.close()
            script = f"/tmp/pool{next(_numbers)}.py"
            if is_held:
                home.path_of(f"{script}.hold").touch()
            process = stack.enter_context(_start(home, script, kind))
            stack.callback(home.run, ["kill", "-9", "--", f"-{process.pid}"], check=False)
            workers = [int(pid) for pid in ask(process, "children" if is_held else "pids").split()]
            assert len(workers) == 4, home.path_of("/tmp/stderr-om").read_text()
            if is_held:
                home.wait_for(lambda: all(_has_started(home, pid) for pid in workers), "the start of the workers")
            placed = [pid for pid in workers if is_placed(home, pid)]
            return Pool(process, script, placed) if len(placed) >= 2 else None

        pool = home.wait_for(attempt, "placed workers", timeout_s=120)
        _stay(home, True)
        yield pool


def _has_started(home: Node, pid: int) -> bool:
    return is_placed(home, pid) or len(list(home.path_of(f"/proc/{pid}/task").iterdir())) > 1


def _ends_well(home: Node, pool: Pool) -> None:
    pool.process.communicate(b"")
    assert pool.process.returncode == 0, home.path_of("/tmp/stderr-om").read_text()


def _lose_host(lab: Cluster, pool: Pool) -> None:
    home, host = lab.nodes.values()
    recovered, lost = losses(home)
    host.link("down")
    crash(host, processes_named(host, "om-standing"))
    host.link("up")
    home.wait_for(lambda: not any(is_placed(home, pid) for pid in pool.placed), "the recovery of the workers")
    home.wait_for(lambda: sum(losses(home)) == recovered + lost + len(pool.placed), "their records")
    assert losses(home)[1] == lost


@pytest.mark.parametrize(
    "kind", [slow("pool"), slow("executor"), pytest.param("joblib", marks=pytest.mark.needs("python3-joblib"))]
)
def test_workers_start_on_the_host_at_the_first_run_and_can_come_home(home: Node, kind: str) -> None:
    with placed_pool(home, kind) as pool:
        assert "its pool has more workers" in " ".join(request(home, "explain", pid=pool.placed[0])["text"])
        assert ask(pool.process, "stream 0.01") == "begun"
        request(home, "migrate", pid=pool.placed[0], to="home")
        assert ask(pool.process, "enough") == "True"
        assert set(pool.placed) <= set(map(int, ask(pool.process, "pids").split()))
        assert [pid for pid in pool.placed if not is_placed(home, pid)] == pool.placed[:1]
        _ends_well(home, pool)


@pytest.mark.slow
@pytest.mark.needs("python3-xdist")
def test_the_workers_of_pytest_start_on_the_host(home: Node) -> None:
    home.path_of("/tmp/test_four.py").write_text("".join(f"def test_{number}(): pass\n" for number in range(4)))
    command = ["env", "OPENMOSIX_EMULATED_CPUS=1", "mosrun", "--wide", PYTHON, "-m", "pytest", "-n", "3"]
    _stay(home, False)

    def has_placed() -> bool:
        before = request(home, "balancing.decisions")["starts"]
        assert " 4 passed in " in home.run([*command, "test_four.py"], user="om", directory="/tmp").stdout
        new = [one for one in request(home, "balancing.decisions")["starts"] if one not in before]
        assert [one for one in new if one["what"] == "came home"] == []
        return sum("its pool has more workers" in one["why"] for one in new) >= 2

    home.wait_for(has_placed, "placed workers", timeout_s=200)


def test_workers_that_share_a_value_start_at_home(home: Node) -> None:
    with _start(home, "/tmp/value.py", "value") as pool:
        workers = [int(pid) for pid in ask(pool, "pids").split()]
        assert len(workers) == 4
        assert [
            one
            for one in request(home, "balancing.decisions")["starts"]
            if one["pid"] in workers and one["what"] != "stayed"
        ] == []
        assert f"placement.pool pid={pool.pid} " not in home.log()
        pool.communicate(b"")


def test_workers_map_a_file_for_reading_until_another_process_writes_it(home: Node) -> None:
    with placed_pool(home) as pool:
        home.path_of(mapped := f"{pool.script}.mapped").write_text("a")
        assert ask(pool.process, "read_mapping") == "a a a a"
        assert all(is_placed(home, pid) for pid in pool.placed)
        home.run([PYTHON, "-c", f"import mmap; file = open({mapped!r}, 'r+b'); mmap.mmap(file.fileno(), 0)[:] = b'b'"])
        assert ask(pool.process, "read_mapping") == "b b b b"
        _ends_well(home, pool)


@pytest.mark.parametrize("writers", [1, slow(4)])
def test_workers_map_a_file_that_one_of_them_then_writes(home: Node, writers: int) -> None:
    """The writer's deputy opens the file in its return, and the others can come home only after that."""
    with placed_pool(home) as pool:
        home.path_of(mapped := f"{pool.script}.mapped").write_text("a")
        home.path_of(mapped).chmod(0o666)
        assert ask(pool.process, "read_mapping") == "a a a a"
        logged, chosen = len(home.log()), " ".join(map(str, pool.placed[:writers]))
        assert ask(pool.process, f"write_mapping b {chosen}") == "b b b b"
        assert not any(word in home.log()[logged:] for word in ("move.failed", "recall_failed", "Traceback"))
        _ends_well(home, pool)


@pytest.mark.slow
def test_a_writer_waits_at_home_for_a_reader_that_cannot_return_yet(home: Node) -> None:
    with placed_pool(home) as pool:
        home.path_of(mapped := f"{pool.script}.mapped").write_text("a")
        home.path_of(mapped).chmod(0o666)
        assert ask(pool.process, "read_mapping") == "a a a a"
        writer, reader, *_ = pool.placed
        with failing(home, f"home-last-step-{reader}"):
            assert pool.process.stdin is not None
            pool.process.stdin.write(f"write_mapping b {writer}\n".encode())
            home.wait_for(lambda: not is_placed(home, writer), "the writer's return")
            logged = len(home.log())
            home.wait_for(lambda: home.log()[logged:].count("a fault point is set") > 1, "two failed returns")
            assert home.run(["cat", mapped]).stdout == "a"
        assert read_line(pool.process) == "b b b b"
        _ends_well(home, pool)


@pytest.mark.slow
def test_a_worker_comes_home_for_a_semaphore_that_is_not_served(home: Node) -> None:
    with placed_pool(home) as pool:
        assert ask(pool.process, "make_locks") == "70 70 70 70"
        home.wait_for(lambda: not any(is_placed(home, pid) for pid in pool.placed), "their return")
        _ends_well(home, pool)


@pytest.mark.slow
def test_workers_with_short_tasks_come_home_and_the_next_run_starts_there(home: Node) -> None:
    with placed_pool(home) as pool:
        _stay(home, False)
        assert ask(pool.process, "stream 0") == "begun"
        home.wait_for(lambda: not any(is_placed(home, pid) for pid in pool.placed), "their return", timeout_s=120)
        with _start(home, pool.script, "pool") as again:
            assert not any(is_placed(home, int(pid)) for pid in ask(again, "pids").split())
            assert f"placement.pool_at_home pid={again.pid} " in home.log()
            again.communicate(b"")
        assert ask(pool.process, "enough") == "True"
        _ends_well(home, pool)


@pytest.mark.slow
def test_workers_start_again_if_their_host_is_lost_during_their_start(lab: Cluster, home: Node) -> None:
    with placed_pool(home, is_held=True) as pool:
        home.wait_for(lambda: all(outlook(home, pid)["repeat_s"] for pid in pool.placed), "their points")
        _lose_host(lab, pool)
        home.path_of(f"{pool.script}.hold").unlink()
        assert set(pool.placed) <= set(map(int, ask(pool.process, "pids").split()))
        _ends_well(home, pool)


@pytest.mark.slow
@pytest.mark.parametrize(
    "kind", ["pool", "executor", pytest.param("joblib", marks=pytest.mark.needs("python3-joblib"))]
)
def test_workers_repeat_their_tasks_if_their_host_is_lost(lab: Cluster, home: Node, kind: str) -> None:
    with placed_pool(home, kind) as pool:
        assert ask(pool.process, "stream 0.01") == "begun"
        home.wait_for(lambda: all((outlook(home, pid)["repeat_s"] or 0) > 1 for pid in pool.placed), "their points")
        _lose_host(lab, pool)
        assert ask(pool.process, "enough") == "True"
        _ends_well(home, pool)
