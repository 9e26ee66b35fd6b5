"""`omdiscd --evacuate`, which openmosix.service runs when the machine goes down."""

import os
import signal
import sys
from collections.abc import Iterator

import pytest

from omlab.cluster import Cluster
from omlab.node import Node
from tests.e2e.conftest import PYTHON, ask, migrate, start

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
UNDO = "/var/lib/openmosix/undo-at-start"
IMPATIENT = """
from omdiscd.io import logs
from omdiscd.lifecycle import shutdown
from omprotocol.paths import Paths
logs.start_logging(is_background=False)
raise SystemExit(shutdown.evacuate(Paths.from_environment(), patience_s=0.2))
"""


@pytest.fixture
def host(cluster: Cluster) -> Iterator[Node]:
    node = cluster.nodes[2]
    yield node
    node.path_of(UNDO).unlink(missing_ok=True)
    for one, word in ((node, "noblock"), (node, "nolstay"), (cluster.nodes[1], "noblock")):
        one.run(["mosctl", word])


def test_a_guest_leaves_even_for_a_home_that_takes_no_guests(home: Node, host: Node) -> None:
    with start(home, PYTHON, "/tmp/answers.py", user="om") as process:
        migrate(home, process, 2, "om")
        assert ask(process, "child") == "started"
        home.run(["mosctl", "block"])
        host.run(["mosctl", "lstay"])
        host.run(["omdiscd", "--evacuate"])
        assert not list(host.path_of("/run/openmosix/guests").glob("*/guest.json"))
        assert ask(process, "child-says hello") == "hello"
        assert home.run(["migrate", str(process.pid), "2"], user="om", check=False).returncode != 0
        assert host.path_of(UNDO).read_text() == "noblock\n"  # the administrator had set lstay, so it is not undone
        assert ask(process, "child-ends") == "4"


def test_a_guest_that_cannot_leave_is_named_after_a_bounded_wait(home: Node, host: Node) -> None:
    with start(home, PYTHON, "/tmp/answers.py", user="om") as process:
        migrate(home, process, 2, "om")
        assert home.daemon is not None
        os.kill(home.daemon.host_pid, signal.SIGSTOP)
        try:
            done = host.run([sys.executable, "-c", IMPATIENT], check=False)
        finally:
            os.kill(home.daemon.host_pid, signal.SIGCONT)
        assert done.returncode == 1
        assert f"shutdown.guest_left_behind pid={process.pid} home=1 " in done.stderr
        assert ask(process, "check") == "ok"


@pytest.mark.slow
def test_a_guest_leaves_a_host_whose_daemon_was_stopped(home: Node, host: Node) -> None:
    with start(home, PYTHON, "/tmp/answers.py", user="om") as process:
        migrate(home, process, 2, "om")
        host.kill_daemon(signal.SIGTERM)
        try:
            done = host.run(["omdiscd", "--evacuate"])
        finally:
            host.start_daemon()
        assert "shutdown.starting_daemon" in done.stderr
        assert not list(host.path_of("/run/openmosix/guests").glob("*/guest.json"))
        assert ask(process, "check") == "ok"
        assert "block" not in host.run(["mosctl", "status"]).stdout


def test_only_root_may_evacuate(host: Node) -> None:
    done = host.run(["omdiscd", "--evacuate"], user="om", check=False)
    assert (done.returncode, done.stderr) == (1, "omdiscd: only root may use --evacuate\n")
