"""Nodes are upgraded one by one from the previous release while jobs run, and every release's checkpoints restart."""

import contextlib
import shutil
import signal

import pytest

from tests.e2e.administration.test_unequal_nodes import away, job, meet, refusal
from tests.e2e.conftest import FIRST_POINTS_ONLY, PROGRAMS, PYTHON, ask, migrate, start
from tests.support.clusters import ask as request
from tests.support.clusters import configure, own_cluster
from tests.support.fault_lab import failing
from tests.support.paths import CHECKOUT
from tests.support.placed_lab import PATIENT, is_placed
from tests.support.releases import PREVIOUS_RELEASE, earlier_command, start_release

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse, pytest.mark.history, pytest.mark.timeout(300)]
AS_USER = {"user": "om", "directory": "/tmp"}


@pytest.fixture
def nodes(run_label):
    with own_cluster(2, f"{run_label}-upgrade", start_daemon=False, real_time=True) as made:
        for node in made.nodes.values():
            configure(node, f'{PATIENT}[balancing]\npolicy = "none"\n{FIRST_POINTS_ONLY}')
            for program in (
                PROGRAMS / "answers.py",
                PROGRAMS / "pool.py",
                PROGRAMS / "evaluator.py",
                CHECKOUT / "examples/simulate",
            ):
                shutil.copy(program, node.path_of("/tmp"))
        yield list(made.nodes.values())
        print(made.logs())


def upgrade(node, old_daemon):
    with old_daemon:
        old_daemon.send_signal(signal.SIGTERM)
        assert old_daemon.wait() == 0
    node.start_daemon()


def placed_job(home, host):
    """Start jobs until one is placed: the first ones may come before the catcher or the link is ready."""
    for _ in range(20):
        process = start(home, "mosrun", f"-{host.number}", PYTHON, "/tmp/answers.py", user="om")
        if is_placed(home, process.pid):
            return process
        process.close()
    pytest.fail(f"node {home.number} places nothing")


def assert_only_gossip_and_files_pass(new, old):
    for home, host in (new, old), (old, new):
        with job(home) as process:
            assert f"upgrade openMosix on node {old.number}" in refusal(home, process, host.number)
        started = home.run(["mosrun", f"-{host.number}", "true"], user="om", check=False)
        assert (started.returncode != 0, f"upgrade openMosix on node {old.number}" in started.stderr) == (True, True)

        def has_load(home=home, host=host):
            return any(row["node"] == host.number and "load" in row for row in request(home, "node.table")["nodes"])

        home.wait_for(has_load, "the other node's load")
        host.path_of("/tmp/public").write_text("for all")
        assert home.run(["cat", f"/mfs/{host.number}/tmp/public"], user="om").stdout == "for all"
    assert f"upgrade openMosix on node {old.number}" in new.run(["mosctl", "nodes"], user="om").stdout


def test_moved_and_placed_jobs_run_on_and_come_home(nodes):
    """Each node is home and host, so the daemons and shims of both releases meet in both roles."""
    first, second = nodes
    routes = (first, second), (second, first)
    with contextlib.ExitStack() as stack:
        old_daemons = [stack.enter_context(start_release(node, PREVIOUS_RELEASE)) for node in nodes]
        meet(first, second)
        jobs = []
        for home, host in routes:
            moved = stack.enter_context(job(home))
            migrate(home, moved, host.number, "om")
            jobs += [(home, host, moved), (home, host, stack.enter_context(placed_job(home, host)))]

        for node, old_daemon in zip(nodes, old_daemons, strict=True):
            upgrade(node, old_daemon)
            meet(first, second)
            if node is first:
                assert_only_gossip_and_files_pass(first, second)
            for home, host in routes:
                wanted = {process.pid: host.number for own, _, process in jobs if own is home}
                assert away(home) == wanted
                assert {guest["pid"] for guest in request(host, "guests")["guests"]} == set(wanted)

        for home, host, process in jobs:
            assert ask(process, f"write /tmp/of-{process.pid} upgraded") == "written"
            migrate(home, process, "home", "om")
            migrate(home, process, host.number, "om")
            assert (ask(process, "check"), ask(process, "exit 5"), process.wait()) == ("ok", "", 5)
            assert home.path_of(f"/tmp/of-{process.pid}").read_text() == "upgraded"


@pytest.mark.slow
def test_a_job_that_its_old_shim_would_make_a_local_guest_is_restored_in_place(nodes):
    """That shim replaces a TCP connection only after a guest shim on its own node has failed."""
    home, host = nodes
    namespace = "os.readlink('/proc/self/ns/pid')"
    with start_release(home, PREVIOUS_RELEASE) as old_home, start_release(host, PREVIOUS_RELEASE):
        meet(home, host)
        with start(home, PYTHON, "/tmp/evaluator.py", user="om") as process:
            at_home = ask(process, namespace)
            migrate(home, process, 2, "om")
            assert ask(process, "ends = connected_pair('127.0.0.1'); ends[0].send(b'unread')") == "6"
            upgrade(home, old_home)
            meet(home, host)
            migrate(home, process, "home", "om")
            assert (ask(process, namespace), ask(process, "ends[1].recv(9)")) == (at_home, "b'unread'")
            home.wait_for(lambda: not request(home, "guests")["guests"], "the exit of the guest shim")


@pytest.mark.slow
def test_a_local_guest_of_the_previous_release_runs_on_and_is_restored_in_place(nodes):
    home, host = nodes
    with start_release(home, PREVIOUS_RELEASE) as old_home, start_release(host, PREVIOUS_RELEASE):
        meet(home, host)
        with job(home) as process:
            migrate(home, process, 2, "om")
            assert ask(process, "child") == "started"
            with failing(home, f"home-in-place-{process.pid}"):
                assert not request(home, "migrate", pid=process.pid, to="home")["in_place"]
                upgrade(home, old_home)
                assert [guest["pid"] for guest in request(home, "guests")["guests"]] == [process.pid]
                assert ask(process, "child-says hello") == "hello"
            home.wait_for(lambda: not request(home, "guests")["guests"], "the exit of the guest shim")
            assert (away(home), ask(process, "check"), ask(process, "child-ends")) == ({}, "ok", "4")


@pytest.mark.slow
def test_a_pool_runs_on(nodes):
    home, host = nodes
    with start_release(home, PREVIOUS_RELEASE) as old_home, start_release(host, PREVIOUS_RELEASE) as old_host:
        meet(home, host)
        mosrun = earlier_command("moscmd.mosrun")
        with contextlib.closing(start(home, *mosrun, "--wide", PYTHON, "/tmp/pool.py", "fork", user="om")) as pool:
            workers = [int(pid) for pid in ask(pool, "workers").split()]
            for pid in workers[:2]:
                request(home, "migrate", pid=pid, to=2)
            for node, old_daemon in (host, old_host), (home, old_home):
                upgrade(node, old_daemon)
                meet(home, host)
                assert (ask(pool, "progress"), away(home)) == ("yes", dict.fromkeys(workers[:2], 2))
            for pid, to in (workers[2], 2), (workers[0], "home"), (workers[0], 2):  # beside a worker with old shims
                request(home, "migrate", pid=pid, to=to)
                assert ask(pool, "progress") == "yes"
            assert ask(pool, "end") == "0 0 0"


@pytest.mark.parametrize(
    "release",
    [PREVIOUS_RELEASE, *(pytest.param(one, marks=pytest.mark.slow) for one in ("e5507c1e", "0404d459", "5737fdea"))],
)
def test_a_checkpoint_restarts(nodes, release):
    home = nodes[0]
    walk = home.path_of("/tmp/walk.csv")
    home.run(["./simulate", "6"], **AS_USER)
    undisturbed = walk.read_text()
    walk.unlink()
    with start_release(home, release) as old_daemon:
        command = [*earlier_command("moscmd.mosrun"), "--checkpoint", "run.ckpt", "./simulate", "6"]
        with home.popen(command, **AS_USER) as saved:
            home.wait_for(lambda: walk.exists() and walk.read_text(), "the first row")
            home.run([*earlier_command("moscmd.migrate"), str(saved.pid), "chkexit", "run.ckpt"], **AS_USER)
        assert walk.read_text() != undisturbed
        upgrade(home, old_daemon)
    home.run(["mosrun", "--restart", "run.ckpt"], **AS_USER)
    assert walk.read_text() == undisturbed
