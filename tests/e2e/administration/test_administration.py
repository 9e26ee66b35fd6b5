"""The administrator's commands and the hpc tree against real nodes and real moves."""

import json
import os
import sys
from collections.abc import Iterator

import pytest

from omlab.cluster import Cluster
from omlab.node import Node
from omlab.process import PIPE
from tests.e2e.conftest import PYTHON, ask, migrate, read_line, start

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
HPC = "/run/openmosix/hpc"


@pytest.fixture(autouse=True)
def switches_off(cluster: Cluster) -> Iterator[None]:
    yield
    for node in cluster.nodes.values():
        for word in ("noblock", "nolstay", "stay", "undrain"):
            node.run(["mosctl", word])


def said(node: Node, *argv: str, user: str | None = None) -> str:
    """What a command prints."""
    return node.run(list(argv), user=user).stdout.strip()


def where(node: Node, pid: int) -> str:
    return said(node, "cat", f"{HPC}/pid/{pid}/where")


def guests(node: Node) -> list[str]:
    return said(node, "ls", f"{HPC}/remote").split()


def test_every_view_agrees_where_a_process_is(home: Node, cluster: Cluster) -> None:
    with start(home, PYTHON, "/tmp/answers.py", user="om") as process:
        migrate(home, process, 2, "om")
        pid = process.pid
        assert where(home, pid) == "2"
        assert said(home, "cat", f"{HPC}/pid/{pid}/nmigs") == "1"
        assert said(home, "mps", "-p", str(pid)).splitlines()[1].split()[2] == "2"
        cluster.nodes[2].wait_for(lambda: len(guests(cluster.nodes[2])) == 1, "one guest")
        (guest,) = guests(cluster.nodes[2])
        assert said(cluster.nodes[2], "cat", f"{HPC}/remote/{guest}/from") == "1"
        identity = said(cluster.nodes[2], "cat", f"{HPC}/remote/{guest}/identity").splitlines()
        assert identity[:2] == ["uid=1000", f"gid={said(home, 'id', '-g', 'om')}"]
        assert "answers.py" in said(cluster.nodes[2], "ps", "-ef")
        assert "answers.py" not in said(cluster.nodes[2], "mps", "-ef")
        assert "answers.py" not in said(cluster.nodes[2], "mtop", "--once", "-c")
        assert f"pid={pid}" in identity
        said(home, "sh", "-c", f"echo 0 > {HPC}/pid/{pid}/goto", user="om")
        home.wait_for(lambda: where(home, pid) == "0", "the process at home")
        assert ask(process, "exit 3") == ""
        assert process.wait() == 3


def test_renice_at_home_reaches_the_body(home: Node, cluster: Cluster) -> None:
    host = cluster.nodes[2]
    with start(home, PYTHON, "/tmp/answers.py", user="om") as process:
        migrate(home, process, 2, "om")
        host.wait_for(lambda: len(guests(host)) == 1, "one guest")
        stats = f"{HPC}/remote/{guests(host)[0]}/stats"
        assert f"nice={os.getpriority(os.PRIO_PROCESS, 0)}" in said(host, "cat", stats).splitlines()
        said(home, "renice", "-n", "7", "-p", str(process.pid), user="om")
        host.wait_for(lambda: "nice=7" in said(host, "cat", stats).splitlines(), "the new nice value over there")
        migrate(home, process, "home", "om")
        assert said(home, "ps", "-o", "ni=", "-p", str(process.pid)) == "7"
        assert ask(process, "check") == "ok"


def test_expel_empties_a_node_that_then_refuses(home: Node, cluster: Cluster) -> None:
    with start(home, PYTHON, "/tmp/answers.py", user="om") as process:
        migrate(home, process, 2, "om")
        assert said(cluster.nodes[2], "mosctl", "expel").startswith("All remote processes were expelled")
        assert where(home, process.pid) == "0"
        cluster.nodes[2].wait_for(lambda: not guests(cluster.nodes[2]), "no guest")
        assert said(cluster.nodes[2], "mosctl", "status") == "up,stay,block."
        refused = home.run(["migrate", str(process.pid), "2"], user="om", check=False)
        assert refused.returncode == 255
        assert ask(process, "check") == "ok"


def test_bring_returns_processes_home_and_keeps_them_there(home: Node) -> None:
    with start(home, PYTHON, "/tmp/answers.py") as process:
        migrate(home, process, 3)
        assert said(home, "mosctl", "bring") == "All local processes were brought back and will stay here."
        assert where(home, process.pid) == "0"
        assert said(home, "mosctl", "status") == "up,stay,lstay."
        assert ask(process, "check") == "ok"


def test_mosrun_starts_on_a_node(home: Node) -> None:
    with home.popen(["mosrun", "-3", "sleep", "600"]) as process:
        home.wait_for(lambda: where(home, process.pid) == "3", "the job on node 3")
        assert said(home, "cat", f"{HPC}/pid/{process.pid}/lock") == "1"


def test_nodes_are_known_by_name_and_a_refusal_is_explained(home: Node) -> None:
    assert said(home, "mosctl", "whois", "NODE2") == "NODE2 is openMosix #2"
    with home.popen(["mosrun", "--node", "node3", "sleep", "600"]) as process:
        home.wait_for(lambda: where(home, process.pid) == "3", "the job on node 3")
        said(home, "migrate", str(process.pid), "10.77.0.2")
        ask_details = "from omprotocol.control import request; import json; print(json.dumps(request('node.details')))"
        details = json.loads(said(home, sys.executable, "-c", ask_details))
        rows, newest = details["nodes"], details["events"][0]
        assert (newest["kind"], newest["pid"], newest["origin"], newest["target"]) == ("moved", process.pid, 3, 2)
        assert [(row["activity"]["drained"], row["activity"]["waiting"]) for row in rows] == [(False, [])] * 3
        assert [(row["name"], row["away"]) for row in rows] == [("node1", 1), ("node2", 0), ("node3", 0)]
        assert rows[1]["guests"] >= 1
    held = ["sh", "-c", "exec mosrun -node2 sleep 600 7</dev/fuse 2>&1"]
    with home.popen(held, stdout=PIPE) as process:
        assert "not moved to node 2 and runs at home" in (warning := read_line(process))
        assert "it has the device /dev/fuse open (descriptor 7)" in warning
        refused = home.run(["migrate", "--json", str(process.pid), "0x2"], check=False)
        assert json.loads(refused.stdout)["data"]["reasons"] == ["direct_io"]


def test_nodes_answer_for_themselves(home: Node, cluster: Cluster) -> None:
    said(cluster.nodes[2], "mosctl", "nostay")
    said(cluster.nodes[2], "mosctl", "setspeed", "7000")
    try:
        assert said(home, "mosctl", "getspeed", "2") == "speed=7000."
        assert said(home, "cat", f"{HPC}/nodes/2/speed") == "7000"
        assert said(home, "mosctl", "--node", "2", "stay").startswith("Automatic load-balancing disabled")
        assert said(home, "mosctl", "status", "2") == "up,stay."
        assert said(cluster.nodes[2], "cat", f"{HPC}/admin/stay") == "1"
        refused = home.run(["mosctl", "--node", "2", "block"], user="om", check=False)
        assert refused.returncode == 3
        assert said(home, "mosctl", "isup", "3") == "yes"
        assert said(home, "mosmon", "--once").splitlines()[-1].startswith("[Total 3]")
    finally:
        said(cluster.nodes[2], "sh", "-c", f"cat {HPC}/nodes/1/speed > {HPC}/admin/speed")


@pytest.mark.slow
def test_a_killed_daemon_leaves_no_dead_tree_behind(home: Node, cluster: Cluster) -> None:
    with start(home, PYTHON, "/tmp/answers.py", user="om") as process:
        migrate(home, process, 3, "om")
        home.kill_daemon()
        assert home.run(["ls", HPC], check=False).returncode != 0
        assert home.run(["mosctl", "status"], check=False).returncode == 6
        home.start_daemon()
        home.wait_for(lambda: home.run(["ls", HPC], check=False).returncode == 0, "the new tree")
        home.wait_for(lambda: where(home, process.pid) == "3", "the process known as away")
        mounts = said(home, "cat", "/proc/self/mounts").splitlines()
        assert sum(line.split()[1] == HPC for line in mounts) == 1
        home.wait_for(lambda: said(home, "mosctl", "isup", "3") == "yes", "node 3 known again")
        said(home, "migrate", str(process.pid), "home", user="om")
        assert ask(process, "check") == "ok"
