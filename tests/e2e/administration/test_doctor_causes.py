"""The doctor names the true cause of a fault, says when a node takes no part, and leaves no trace in the counters."""

import json
import signal
from collections.abc import Iterator

import pytest

from omlab.cluster import Cluster
from tests.e2e.administration.test_joining_and_doctor import CONFIG, QUICK, failures

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
SECOND_INTERFACE = """
ip link add wlan0 type veth peer name other
ip addr add 192.168.1.50/24 dev wlan0
ip link set wlan0 up
ip link set other up
ip route replace default dev wlan0
"""
ONLY_ANSWERS = (
    "table inet firewall { chain input { type filter hook input priority 0; policy drop; "
    "ct state established,related accept; iif lo accept; }; }"
)


@pytest.fixture(scope="module")
def lab(run_label: str) -> Iterator[Cluster]:
    with Cluster(2, name=f"{run_label}-causes", start_daemon=False) as made:
        for node in made.nodes.values():
            node.path_of(CONFIG).write_text(QUICK)
        made.nodes[1].start_daemon()
        yield made
        print(made.logs())


@pytest.mark.slow
def test_the_wrong_interface(lab: Cluster) -> None:
    node = lab.nodes[2]
    node.run(["sh", "-ec", SECOND_INTERFACE])
    node.start_daemon(arguments=("-n",))
    found = node.wait_for(lambda: "interface" in (now := failures(node)) and now, "the pulse of node 1")
    node.kill_daemon(signal.SIGTERM)
    node.run(["ip", "link", "del", "wlan0"])
    assert found == {
        "interface": "omdiscd uses wlan0 (192.168.1.50), but node 1 is heard on eth1 (10.77.0.2); "
        'set [network] interfaces = ["eth1"], and restart omdiscd without -i'
    }


@pytest.mark.slow
def test_a_closed_firewall_and_a_misspelt_interface(lab: Cluster) -> None:
    node = lab.nodes[2]
    node.run(["nft", ONLY_ANSWERS])
    node.path_of(CONFIG).write_text(f'[network]\ninterfaces = ["eth1", "eht1"]\n{QUICK}')
    node.start_daemon(arguments=("-n",))
    found = node.wait_for(lambda: "firewall" in (now := failures(node)) and now, "the pulse of node 1")
    node.kill_daemon(signal.SIGTERM)
    node.run(["nft", "flush ruleset"])
    node.path_of(CONFIG).write_text(QUICK)
    assert found == {
        "configuration": f"{CONFIG}, line 2: there is no interface 'eht1'; did you mean eth1?",
        "firewall": "datagrams of node 1 arrive on eth1, but this machine's firewall drops them; "
        "open UDP 1334 and 5428 (also for the group 239.192.0.1), IGMP, TCP 4660, 4661 to 5427 and 723",
    }
    assert f"omdiscd: {found['configuration']}" in node.log()


@pytest.mark.slow
def test_a_node_that_takes_no_part_is_not_well_and_test_moves_are_not_counted(lab: Cluster) -> None:
    first, second = lab.nodes.values()
    second.start_daemon()
    first.wait_for(lambda: first.run(["mosctl", "doctor"], check=False).stdout.endswith("All is well.\n"), "node 2")
    assert "by=doctor" in first.log()
    assert json.loads(first.run(["mosctl", "--json", "report"]).stdout)["data"]["rows"] == []
    second.run(["mosctl", "block"])
    for node, cause in ((first, "Node 2 takes no guests"), (second, "block is set: it takes no guests")):
        said = node.run(["mosctl", "doctor", "2"]).stdout
        assert cause in said
        assert said.endswith("No check failed, but a node does not take full part: see the skipped checks.\n")
