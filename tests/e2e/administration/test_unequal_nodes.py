"""Nodes that differ in processor, CRIU version or accounts: a process moves, or is refused with a reason."""

import signal
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from omlab.node import DAEMON_LOG, Node
from omlab.process import NodeProcess
from tests.e2e.conftest import PROGRAMS, PYTHON, ask, migrate, start
from tests.support.clusters import ask as request
from tests.support.clusters import configure, own_cluster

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
        assert "node 2 has CRIU 4.0.1" in home.run(["mosctl", "explain", str(process.pid)]).stdout.splitlines()[0]
