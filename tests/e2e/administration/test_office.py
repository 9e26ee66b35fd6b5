"""The everyday commands of an office: listing, lending, leaving, and joins that go wrong."""

import contextlib
import json
import signal
from collections.abc import Iterator

import pytest

from omlab.cluster import Cluster
from omlab.node import Node
from tests.support.clusters import ask, configure, own_cluster
from tests.support.shell_screen import Screen

KEY = "/etc/openmosix/cluster.key"
UFW = "ufw allow 1334,5428/udp && ufw allow 723,4660,4661:5427/tcp && ufw allow proto igmp to 224.0.0.0/4"


@pytest.fixture(scope="module")
def office(run_label: str) -> Iterator[Cluster]:
    with own_cluster(3, f"{run_label}-office") as made:
        yield made


def data(node: Node, *words: str, user: str | None = None) -> dict:
    return json.loads(node.run(["mosctl", "--json", *words], user=user).stdout)["data"]


def invitation(node: Node) -> list[str]:
    return ["mosctl", "join", ask(node, "cluster.invite", valid_s=600)["token"]]


def key_of(node: Node, suffix: str = "") -> bytes:
    return node.path_of(KEY + suffix).read_bytes()


def test_status_reports_a_failed_reload(office: Cluster) -> None:
    node = office.nodes[2]
    configure(node, "[balancing]\nlnd = true\n")
    node.daemon.send_signal(signal.SIGHUP)
    node.wait_for(lambda: ask(node, "node.problems")["reload_error"], "the failed reload")
    said = node.run(["mosctl", "status"]).stdout
    assert said.startswith("up.\nThe last reload has failed")
    assert "line 3: unknown key 'lnd'" in said
    configure(node)
    ask(node, "reload")
    assert ask(node, "node.problems")["reload_error"] == ""


@pytest.mark.slow
def test_a_lent_node_is_listed_as_such(office: Cluster) -> None:
    node = office.nodes[2]
    assert "Permission denied" in node.run(["mosctl", "lend"], user="om", check=False).stderr
    assert node.run(["mosctl", "lend"]).stdout.startswith("This machine is now lent")
    assert ask(node, "balancing.lending")["lent"]
    node.wait_for(lambda: sum(one["is_up"] for one in ask(node, "status")["members"]) == 2, "the other nodes")
    head, *rows = (line.split() for line in node.run(["mosctl", "nodes"], user="om").stdout.splitlines()[:4])
    assert head == ["NODE", "NAME", "ADDRESS", "STATE", "CPUS", "LOAD", "FREE", "GUESTS"]
    assert [(row[1], "lent" in row[3]) for row in rows] == [("node1", False), ("node2", True), ("node3", False)]
    assert data(node, "nolend") == {"lent": False, "already": False}
    assert not ask(node, "balancing.lending")["lent"]


def test_leaving_and_joining(office: Cluster) -> None:
    first, second, third = office.nodes.values()
    cluster_key = key_of(first)
    third.wait_for(lambda: all(one["is_up"] for one in ask(third, "status")["members"]), "the other nodes")
    with third.popen(["sleep", "600"]) as job:
        ask(third, "migrate", pid=job.pid, to=1)
        assert "has left its cluster with node 1 (node1), node 2 (node2)" in third.run(["mosctl", "leave"]).stdout
        first.wait_for(lambda: " left " in first.run(["mosctl", "nodes"]).stdout.splitlines()[3], "the state left")
        heard = "2 machines have another cluster key (10.77.0.1, 10.77.0.2)"
        third.wait_for(lambda: heard in third.run(["mosctl", "nodes"]).stdout, "the former members")
        assert (job.poll(), ask(third, "where", pid=job.pid)["node"]) == (None, 0)
    assert not ask(third, "admin.get")["settings"]["stopped"]
    assert key_of(third) != key_of(third, ".old") == cluster_key
    lone_key = key_of(third)

    wrong_way = invitation(third)
    with contextlib.closing(Screen(first, "root")) as screen:
        screen.type(" ".join(wrong_way) + "\n")
        assert "would leave its cluster with node 2 (node2). To add 10.77.0.3" in screen.expect("[y/N]")
        screen.type("\n")
        screen.expect("Nothing changed")
    assert key_of(first) == cluster_key

    refusal = "tcp dport 4661-5427 reject with tcp reset"
    third.run(["nft", f"table ip firewall {{ chain input {{ type filter hook input priority 0; {refusal}; }}; }}"])
    said = third.run(invitation(first)).stdout
    assert "cannot be reached here" in said
    assert UFW in said
    assert "--add-port=4661-5427/tcp --add-protocol=igmp &&" in said
    assert "has left" not in said
    assert [key_of(third, suffix) for suffix in ("", ".old", ".old.2")] == [cluster_key, cluster_key, lone_key]
    assert data(first, "nproc", user="om")["hosts"] == [2]
    assert "Node 3 takes none of your jobs: its TCP port 4661 cannot" in first.run(["mosctl", "nodes"]).stdout
    third.run(["nft", "add rule ip firewall input tcp dport 4660 drop"])
    assert "port 4660 cannot" in ask(second, "node.problems", for_caller=True)["problems"]["3"][0]

    assert [one["node"] for one in data(second, "leave")["left"]] == [1, 3]
    joined = data(first, *invitation(second)[1:])
    assert ([one["node"] for one in joined["left"]], joined["failed"]) == ([3], [])
    assert key_of(first) == key_of(second)
