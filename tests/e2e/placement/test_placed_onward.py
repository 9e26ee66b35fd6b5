"""A placed process is sent on and drained, and shares the files of home without delay."""

from collections.abc import Iterator

import pytest

from omlab.cluster import Cluster
from omlab.node import Node
from omlab.process import NodeProcess
from tests.e2e.conftest import ask, migrate, start
from tests.support.clusters import configure, own_cluster, start_daemons, wait_for_map
from tests.support.placed_lab import PLACING, is_placed, wait_until_placing

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]

COUNTER = "echo ready; n=0; while read line; do n=$((n + 1)); echo $n; done"
SHOW = "for name in *; do stat -c '%n %F %a %s %h' $name; done; grep -Rs '' . | sort"
CHANGES = (
    "echo one > a; mkdir d; echo inner > d/f; ln -s a link",
    "echo two > a",
    "touch -r a ../stamp; echo six > a; touch -r ../stamp a",
    "echo more >> a",
    "echo other > b; mv b a",
    "ln a ../alias; echo through the link >> ../alias",
    "chmod 600 a; truncate -s 2 a",
    "mv d e; mkdir d; echo new > d/f",
    "ln -sf d/f link; rm -r a e ../alias",
    "rm -r ./*; touch last",
)


@pytest.fixture(scope="module")
def three_nodes(run_label: str) -> Iterator[Cluster]:
    with own_cluster(3, f"{run_label}-placed-onward", start_daemon=False, real_time=True) as made:
        for node in made.nodes.values():
            configure(node, f'{PLACING}policy = "none"\n')
        start_daemons(*made.nodes.values())
        wait_for_map(made)
        wait_until_placing(made.nodes[1])
        yield made


def placed_counter(home: Node) -> NodeProcess:
    process = start(home, "mosrun", "-2", "sh", "-c", COUNTER, user="om")
    assert is_placed(home, process.pid), home.run(["mosctl", "decisions"]).stdout
    return process


def node_of(home: Node, process: NodeProcess) -> str:
    return home.path_of(f"/run/openmosix/hpc/pid/{process.pid}/where").read_text().strip()


@pytest.mark.slow
@pytest.mark.parametrize("changer", ["", "mosrun -2"], ids=["home changes", "the job changes"])
def test_each_change_of_files_is_seen_by_the_next_process(three_nodes: Cluster, changer: str) -> None:
    home = three_nodes.nodes[1]
    for_each = f'{changer} sh -c "$change"; sh -c "$0" > ../here; mosrun -2 sh -c "$0" | diff ../here -'
    script = f"cd $(mktemp -d); mkdir top; cd top; for change; do {for_each}; done; ls"
    assert home.run(["bash", "-ec", script, SHOW, *CHANGES], user="om").stdout == "last\n"


def test_it_is_sent_on_to_a_third_node(three_nodes: Cluster) -> None:
    home = three_nodes.nodes[1]
    with placed_counter(home) as process:
        assert ask(process, "") == "1"
        migrate(home, process, 3, "om")
        assert (node_of(home, process), ask(process, "")) == ("3", "2")


def test_a_drained_host_gives_it_up(three_nodes: Cluster) -> None:
    home, host, _ = three_nodes.nodes.values()
    with placed_counter(home) as process:
        host.run(["mosctl", "drain"])
        try:
            assert node_of(home, process) != "2"
            assert ask(process, "") == "1"
        finally:
            host.run(["mosctl", "undrain"])
