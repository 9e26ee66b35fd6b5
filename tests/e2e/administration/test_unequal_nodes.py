"""Nodes that differ in release, processor, CRIU version or accounts: a process moves, or is refused with a reason."""

from __future__ import annotations

import contextlib
import shutil
import signal
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from omdiscd import __version__
from omlab.node import DAEMON_LOG, Node
from omlab.process import NodeProcess
from tests.e2e.conftest import FIRST_POINTS_ONLY, PROGRAMS, PYTHON, ask, migrate, start
from tests.support.clusters import ask as request
from tests.support.clusters import configure, own_cluster
from tests.support.first_release import (
    FIFTH_RELEASE,
    SECOND_RELEASE,
    SEVENTH_RELEASE,
    SIXTH_RELEASE,
    THIRD_RELEASE,
    earlier_command,
    start_first_release,
    start_release,
)
from tests.support.paths import CHECKOUT
from tests.support.placed_lab import PATIENT, is_placed

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]

# All virtual nodes share one processor and one CRIU, so this daemon announces different ones.
DAEMON_WITH_PROFILE = """
import sys, msgspec, omdiscd.daemon, omdiscd.main
from migrated.core.processor import Processor
own, _ = omdiscd.daemon.read_own_profile()
without_popcnt = Processor.with_features(set(own.processor.features) - {"popcnt"}, own.processor.xsave)
omdiscd.daemon.read_own_profile = lambda: (msgspec.structs.replace(own, %s), [])
sys.exit(omdiscd.main.main())
"""


@pytest.fixture
def nodes(run_label: str) -> Iterator[list[Node]]:
    with own_cluster(2, f"{run_label}-unequal", start_daemon=False) as made:
        for node in made.nodes.values():
            node.path_of("/tmp/answers.py").write_bytes((PROGRAMS / "answers.py").read_bytes())
        yield list(made.nodes.values())
        print(made.logs())


def meet(*both: Node) -> None:
    """Wait until each knows the other's present daemon."""

    def knows(node: Node, other: Node) -> bool:
        boot_id = request(other, "status")["boot_id"]
        return any(one["boot_id"] == boot_id and one["is_up"] for one in request(node, "status")["members"])

    both[0].wait_for(lambda: knows(*both) and knows(*both[::-1]), "the other node")


def stop(daemon: NodeProcess) -> None:
    with daemon:
        daemon.send_signal(signal.SIGTERM)
        assert daemon.wait() == 0


def job(node: Node) -> NodeProcess:
    return start(node, PYTHON, "/tmp/answers.py", user="om")


def refusal(node: Node, process: NodeProcess, to: int) -> str:
    """What `migrate` says; the process must be unharmed."""
    done = node.run(["migrate", str(process.pid), str(to)], user="om", check=False)
    assert done.returncode == 255
    assert len(done.stderr.splitlines()) == 1
    assert ask(process, "check") == "ok"
    return done.stderr


def away(node: Node) -> dict[int, int]:
    return {entry["pid"]: entry["node"] for entry in request(node, "away")["away"]}


def truncate(path: Path) -> None:
    path.write_bytes(path.read_bytes()[:40])


@pytest.mark.history
def test_jobs_of_the_first_release_survive_a_rolling_upgrade_and_come_home(nodes: list[Node]) -> None:
    home, host = nodes
    with start_first_release(home) as old_home, start_first_release(host) as old_host:
        meet(home, host)
        for node in nodes:
            node.run(["mosctl", "stay"])
        with job(home) as single, job(home) as parent, job(home) as local, job(host) as hosts_own:
            for process in (single, parent):
                migrate(home, process, 2, "om")
            assert ask(parent, "child") == "started"  # a child forked on the host makes it come home as a local guest

            stop(old_home)
            home.start_daemon()
            meet(home, host)
            assert [one["version"] for one in request(host, "status")["members"]] == [__version__]
            assert "stay" in home.run(["mosctl", "status"]).stdout
            assert "upgrade openMosix on node 2" in refusal(home, local, 2)
            assert "upgrade openMosix on node 2" in refusal(host, hosts_own, 1)

            stop(old_host)
            host.start_daemon()
            meet(home, host)
            assert away(home) == {single.pid: 2, parent.pid: 2}
            assert len(request(host, "guests")["guests"]) == 2
            for process in (single, parent):
                migrate(home, process, "home", "om")
                assert ask(process, "check") == "ok"
            assert away(home) == {}
            assert ask(parent, "child-says hello") == "hello"
            assert "left under another release" in refusal(home, parent, 2)
            assert ask(parent, "child-ends") == "4"
            for process in (single, parent):
                migrate(home, process, "home", "om")
                migrate(home, process, 2, "om")
                assert ask(process, "exit 5") == ""
                assert process.wait() == 5


@pytest.mark.history
def test_a_home_shim_of_the_second_release_serves_the_upgraded_daemon(nodes: list[Node]) -> None:
    home, host = nodes
    host.start_daemon(wait=False)
    with start_release(home, SECOND_RELEASE) as old_home:
        meet(home, host)
        home.run(["mosctl", "stay"])
        with job(home) as process:
            migrate(home, process, 2, "om")
            stop(old_home)
            home.start_daemon()
            meet(home, host)
            assert away(home) == {process.pid: 2}
            assert ask(process, "child") == "started"  # it keeps its shim by coming home as a local guest
            migrate(home, process, "home", "om")
            assert [guest["pid"] for guest in request(home, "guests")["guests"]] == [process.pid]
            migrate(home, process, 2, "om")
            assert ask(process, "child-ends") == "4"
            migrate(home, process, "home", "om")
            assert (away(home), request(home, "guests")["guests"]) == ({}, [])
            assert ask(process, "check") == "ok"


@pytest.mark.slow
@pytest.mark.history
def test_a_job_on_a_host_of_the_second_release_outlives_its_upgrade(nodes: list[Node]) -> None:
    home, host = nodes
    home.start_daemon(wait=False)
    with start_release(host, SECOND_RELEASE) as old_host:
        meet(home, host)
        with job(home) as process, job(host) as hosts_own:
            for node, one, to in (home, process, 2), (host, hosts_own, 1):
                node.run(["mosctl", "stay"])
                migrate(node, one, to, "om")
                assert ask(one, "grow 4096").isdecimal()
            stop(old_host)
            host.start_daemon()
            meet(home, host)
            assert (away(home), away(host)) == ({process.pid: 2}, {hosts_own.pid: 1})
            for node, one in (home, process), (host, hosts_own):
                migrate(node, one, "home", "om")
                assert (ask(one, "check"), ask(one, "exit 5"), one.wait()) == ("ok", "", 5)


def placed_job(home: Node, host: Node, user: str, *options: str) -> NodeProcess:
    """Start jobs until one is placed: the first ones may come before the catcher or the link is ready."""
    as_by_ssh = "setpriv", "--inh-caps=-all"  # earlier releases place nothing from a desktop's login
    for _ in range(20):
        process = start(home, *as_by_ssh, "mosrun", *options, f"-{host.number}", PYTHON, "/tmp/answers.py", user=user)
        if is_placed(home, process.pid):
            return process
        process.close()
    pytest.fail(f"node {home.number} places nothing")


@pytest.mark.history
@pytest.mark.timeout(300)
def test_placed_and_moved_jobs_of_the_third_release_survive_a_rolling_upgrade(run_label: str) -> None:
    """Each node is home and host, so the shims of both releases meet in both roles."""
    with (
        own_cluster(2, f"{run_label}-third", start_daemon=False, real_time=True) as cluster,
        contextlib.ExitStack() as stack,
    ):
        stack.callback(lambda: print(cluster.logs()))
        first, second = cluster.nodes.values()
        routes = (first, second), (second, first)
        jobs: list[tuple[Node, Node, NodeProcess]] = []

        def start_jobs(user: str, *options: str) -> None:
            for home, host in routes:
                placed = stack.enter_context(placed_job(home, host, user, *options))
                moved = stack.enter_context(job(home))
                migrate(home, moved, host.number)
                jobs.extend([(home, host, placed), (home, host, moved)])

        def upgrade(node: Node) -> None:
            stop(old_daemons[node])
            node.start_daemon()
            meet(first, second)
            for home, host in routes:
                wanted = {process.pid: host.number for node, _, process in jobs if node is home}
                assert away(home) == wanted
                assert {guest["pid"] for guest in request(host, "guests")["guests"]} == set(wanted)

        for node in first, second:
            configure(node, f'{PATIENT}[balancing]\npolicy = "none"\n{FIRST_POINTS_ONLY}')
            node.path_of("/tmp/answers.py").write_bytes((PROGRAMS / "answers.py").read_bytes())
        old_daemons = {node: stack.enter_context(start_release(node, THIRD_RELEASE)) for node in (first, second)}
        meet(first, second)
        start_jobs("om", "--no-recovery")  # or that release recalls them after a minute, for a new point
        upgrade(first)
        assert f"it has 0.2.0 (c3951ee9), this node {__version__}" in str(request(first, "doctor")["findings"])
        start_jobs("root")  # another user gets a new placer and a new standing jail
        upgrade(second)
        for home, _, process in jobs:
            assert ask(process, f"write /tmp/of-{process.pid} upgraded") == "written"
            migrate(home, process, "home")
            assert (ask(process, "check"), ask(process, "exit 5"), process.wait()) == ("ok", "", 5)
            assert home.path_of(f"/tmp/of-{process.pid}").read_text() == "upgraded"


@pytest.mark.slow
@pytest.mark.history
@pytest.mark.timeout(300)
@pytest.mark.parametrize("release", [FIFTH_RELEASE, SIXTH_RELEASE, SEVENTH_RELEASE])
def test_a_pool_that_is_away_and_a_checkpoint_survive_a_rolling_upgrade(nodes: list[Node], release: str) -> None:
    home, host = nodes
    as_user = {"user": "om", "directory": "/tmp"}
    for program in (PROGRAMS / "pool.py", CHECKOUT / "examples/simulate"):
        shutil.copy(program, home.path_of("/tmp"))
    mosrun, walk = earlier_command("moscmd.mosrun"), home.path_of("/tmp/walk.csv")
    home.run(["./simulate", "6"], **as_user)
    undisturbed = walk.read_text()
    walk.unlink()
    for node in nodes:
        configure(node, '[balancing]\npolicy = "none"\n')

    with start_release(home, release) as old_home, start_release(host, release) as old_host:
        meet(home, host)
        with home.popen([*mosrun, "--checkpoint", "run.ckpt", "./simulate", "6"], **as_user) as saved:
            home.wait_for(lambda: walk.exists() and walk.read_text(), "the first row")
            home.run([*earlier_command("moscmd.migrate"), str(saved.pid), "chkexit", "run.ckpt"], **as_user)
        assert walk.read_text() != undisturbed

        with contextlib.closing(start(home, *mosrun, "--wide", PYTHON, "/tmp/pool.py", "fork", user="om")) as pool:
            workers = [int(pid) for pid in ask(pool, "workers").split()]
            for pid in workers[:2]:
                request(home, "migrate", pid=pid, to=2)
            for node, old_daemon in (host, old_host), (home, old_home):
                stop(old_daemon)
                node.start_daemon()
                meet(home, host)
                assert (ask(pool, "progress"), away(home)) == ("yes", dict.fromkeys(workers[:2], 2))
            for pid, to in (workers[2], 2), (workers[0], "home"), (workers[0], 2):  # beside a worker with old shims
                request(home, "migrate", pid=pid, to=to)
                assert ask(pool, "progress") == "yes"
            assert ask(pool, "end") == "0 0 0"

    home.run(["mosrun", "--restart", "run.ckpt"], **as_user)
    assert walk.read_text() == undisturbed


def test_a_guest_with_the_uid_of_another_account_needs_a_setting_and_gets_none_of_its_files(nodes: list[Node]) -> None:
    home, host = nodes
    passwd = host.path_of("/etc/passwd")
    passwd.write_text(passwd.read_text().replace("\nom:", "\nbob:"))
    for node in nodes:
        node.start_daemon(wait=False)
    meet(home, host)
    host.run(["mosctl", "nomfs"])
    host.run(["sh", "-c", "umask 77; echo private >/tmp/of-bob"], user="bob")
    with start(home, "sh", "-c", 'echo ready; while read line; do eval "$line"; done', user="om") as shell:
        said = home.run(["migrate", str(shell.pid), "2"], check=False).stderr
        assert "is om on node 1 but is bob on node 2" in said
        assert "set [migration] accept_other_accounts on node 2" in said
        configure(host, "[migration]\naccept_other_accounts = true\n")
        host.kill_daemon(signal.SIGTERM)
        host.start_daemon()
        meet(home, host)
        migrate(home, shell, 2, "om")
        assert (ask(shell, "id -un"), away(home)) == ("om", {shell.pid: 2})
        assert ask(shell, "cat /tmp/of-bob /mfs/2/tmp/of-bob /mfs/here/tmp/of-bob; echo nothing") == "nothing"
        assert "it was about to use /mfs" in home.run(["mosctl", "explain", str(shell.pid)]).stdout


@pytest.mark.slow
def test_damaged_records_are_reported_and_the_job_lives(nodes: list[Node]) -> None:
    home, host = nodes
    for node in nodes:
        node.start_daemon(wait=False)
    meet(home, host)
    with job(home) as process:
        migrate(home, process, 2, "om")
        for node in nodes:
            node.kill_daemon()
        truncate(home.path_of(f"/var/lib/openmosix/journal/{process.pid}.json"))
        truncate(next(host.path_of("/run/openmosix/guests").glob("*/guest.json")))
        for node in nodes:
            node.start_daemon(wait=False)
        meet(home, host)
        home.wait_for(lambda: f"journal.record_unreadable pid={process.pid}" in home.log(), "the report")
        host.wait_for(lambda: "guest.record_unreadable" in host.log(), "the report")
        assert ask(process, "check") == "ok"
        assert away(home) == {process.pid: 2}
        migrate(home, process, "home", "om")
        assert ask(process, "exit 5") == ""
        assert process.wait() == 5


def start_daemon_with(node: Node, changes: str) -> NodeProcess:
    argv = [sys.executable, "-c", DAEMON_WITH_PROFILE % changes, "-n", "-i", "eth1"]
    return node.popen(argv, stdout=DAEMON_LOG, stderr=DAEMON_LOG)


@pytest.mark.slow
def test_another_processor_is_refused_in_both_directions_unless_waived(nodes: list[Node]) -> None:
    rich, poor = nodes
    rich.start_daemon(wait=False)
    with start_daemon_with(poor, "processor=without_popcnt"), job(rich) as of_rich, job(poor) as of_poor:
        meet(rich, poor)
        assert "the processor of node 2 lacks popcnt" in refusal(rich, of_rich, 2)
        assert "the processor of node 2 lacks popcnt" in refusal(poor, of_poor, 1)
        assert "node.incompatible node=2" in rich.log()
        rich.wait_for(lambda: "lacks popcnt" in rich.run(["mosctl", "explain", str(of_rich.pid)]).stdout, "the reason")

        configure(rich, '[migration]\nwaive_cpu_features = ["popcnt"]\n')
        rich.kill_daemon(signal.SIGTERM)
        rich.start_daemon()
        meet(rich, poor)
        migrate(rich, of_rich, 2, "om")
        poor.run(["mosctl", "expel"])
        assert away(rich) == {}
        assert ask(of_rich, "check") == "ok"


@pytest.mark.slow
def test_another_criu_is_refused(nodes: list[Node]) -> None:
    home, host = nodes
    home.start_daemon(wait=False)
    with start_daemon_with(host, "criu=(4, 0, 1)"), job(home) as process:
        meet(home, host)
        assert "node 2 has CRIU 4.0.1, whose images are not compatible" in refusal(home, process, 2)
