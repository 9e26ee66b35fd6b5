"""Interfaces and addresses that come and go while the daemon runs, on a virtual cluster."""

import pytest

from tests.support.clusters import map_states, own_cluster

INTERFACE = "eth1"


@pytest.mark.slow
@pytest.mark.lab
def test_a_node_comes_back_with_its_interface_and_changes_with_its_address(run_label: str) -> None:
    with own_cluster(2, f"{run_label}-interfaces") as cluster:
        one, two = cluster.nodes[1], cluster.nodes[2]
        two.run(["ip", "link", "set", INTERFACE, "down"])
        one.wait_for(lambda: map_states(one).get(2) == "dead", "the death of node 2")
        two.run(["ip", "link", "set", INTERFACE, "up"])
        one.wait_for(lambda: map_states(one) == {1: "self", 2: "alive"}, "the return of node 2")
        two.wait_for(lambda: map_states(two) == {1: "alive", 2: "self"}, "the return of node 1")
        two.run(["ip", "addr", "flush", "dev", INTERFACE])
        two.run(["ip", "addr", "add", "10.77.0.9/16", "dev", INTERFACE])
        one.wait_for(lambda: map_states(one).get(9) == "alive", "node 9")
        two.wait_for(lambda: map_states(two) == {1: "alive", 9: "self"}, "its new number")
