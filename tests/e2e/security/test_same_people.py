"""`mosctl join` asks whether equal accounts are the same people, and only a yes opens their files to each other."""

import contextlib
import json

import pytest

from omlab.node import Node
from tests.e2e.files.test_cluster_files import CONFIG, says
from tests.support.clusters import ask, configure, own_cluster, start_daemons
from tests.support.shell_screen import Screen

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]


def reads(node: Node, other: int) -> bool:
    """Whether om can read the private file of om on the other node, once that serves files."""

    def answer() -> str:
        said = says(node, f"cd /mfs/{other}/tmp && echo served && cat private", "om")
        return said if said.startswith("served") else ""

    return node.wait_for(answer, "the files of the other node").endswith("secret")


@pytest.mark.timeout(300)
def test_a_join_declares_the_accounts_only_if_asked_to(run_label: str) -> None:
    with own_cluster(3, f"{run_label}-people", start_daemon=False, same_key=False) as lab:
        first, second, third = lab.nodes.values()
        configure(second, "[accounts]\nsame_people = false\n")
        for node in lab.nodes.values():
            node.run(["sh", "-c", "umask 77; echo secret > /tmp/private"], user="om")
        start_daemons(first, second, third)

        with contextlib.closing(Screen(second, "root")) as screen:
            screen.type(first.run(["mosctl", "invite"]).stdout)
            said = screen.expect("files and processes? [y/N]")
            assert said.index("root on each node can act as root on all") < said.index("Wrote")
            screen.type("\n")
            screen.expect("No accounts were declared")
        assert "same_people" not in first.path_of(CONFIG).read_text()
        assert not reads(second, 1)

        token = ask(first, "cluster.invite", valid_s=600)["token"]
        joined = third.run(["mosctl", "--json", "join", "--same-people", token])
        assert json.loads(joined.stdout)["data"]["same_people"] == [1, 3]
        assert f"not true on node 2: {CONFIG} there has another value" in joined.stderr
        assert [reads(first, 3), reads(third, 1), reads(third, 2)] == [True, True, False]
