"""Machines that lose their seed, get another address, or are shut out."""

from __future__ import annotations

import pytest

from tests.support.clusters import configure, map_states, own_cluster, start_daemons, wait_for_map

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
STATE = "/var/lib/openmosix"
NO_MULTICAST = "table inet t { chain i { type filter hook input priority 0; ip daddr 224.0.0.0/4 drop; }; }\n"


def test_without_multicast_a_node_finds_the_cluster_although_its_seed_is_off(run_label: str) -> None:
    with own_cluster(3, f"{run_label}-seeds", start_daemon=False) as cluster:
        seed, second, third = cluster.nodes.values()
        for node in cluster.nodes.values():
            node.run(["nft", "-f", "-"], data=NO_MULTICAST.encode())
            configure(node, "" if node is seed else '[network]\nseeds = ["10.77.0.1"]\n')
        start_daemons(seed, second, third)
        wait_for_map(cluster)
        seed.wait_for(lambda: "All is well" in seed.run(["mosctl", "doctor", "2"]).stdout, "a good report")
        third.wait_for(lambda: "10.77.0.2" in third.path_of(f"{STATE}/known-nodes.json").read_text(), "the file")
        for node in cluster.nodes.values():
            node.kill_daemon()
        start_daemons(second, third)
        third.wait_for(lambda: map_states(third) == {2: "alive", 3: "self"}, "node 2")


def test_a_clone_makes_its_own_node_key(run_label: str) -> None:
    with own_cluster(2, f"{run_label}-clones", start_daemon=False) as cluster:
        original, clone = (node.path_of(f"{STATE}/node.key") for node in cluster.nodes.values())
        cluster.nodes[1].start_daemon()
        key = original.read_bytes()
        clone.parent.mkdir(exist_ok=True)
        clone.touch(0o400)
        clone.write_bytes(key)
        cluster.nodes[2].start_daemon(wait=False)
        cluster.nodes[2].wait_for(lambda: clone.read_bytes() != key, "a new key")
        wait_for_map(cluster)
        assert original.read_bytes() == key
