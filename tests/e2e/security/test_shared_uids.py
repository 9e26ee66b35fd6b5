"""Three machines whose owners are all uid 1000: one answer to `mosctl join` lets their jobs run on each other's."""

from __future__ import annotations

import contextlib
import json

import pytest

from omlab.node import Node
from tests.e2e.administration.test_joining_and_doctor import CONFIG, refusal, rename_user
from tests.e2e.conftest import migrate, start
from tests.support.clusters import ask, configure, own_cluster, start_daemons, wait_for_map
from tests.support.placed_lab import PLACING, is_placed
from tests.support.shell_screen import Screen

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
OWNERS = {1: "alice", 2: "bob", 3: "carol"}
ACCEPT = "--accept-other-accounts"
WAITS = "echo ready; read line"


def is_placed_on(home: Node, host: int) -> bool:
    with start(home, "mosrun", f"-{host}", "sh", "-c", WAITS, user=OWNERS[home.number]) as job:
        return is_placed(home, job.pid)


@pytest.mark.timeout(300)
def test_a_join_settles_shared_uids_in_both_directions(run_label: str) -> None:
    with own_cluster(3, f"{run_label}-uids", start_daemon=False, same_key=False, real_time=True) as lab:
        first, second, third = lab.nodes.values()
        for number, node in lab.nodes.items():
            rename_user(node, OWNERS[number])
            configure(node, PLACING)
        start_daemons(first, second, third)

        with contextlib.closing(Screen(second, "root")) as screen:
            screen.type(first.run(["mosctl", "invite"]).stdout)
            said = screen.expect("Accept? [y/N]")
            assert "uid 1000 is bob here and alice on node 1 (not accepted)" in said
            assert "read and change all of the other's files" in said
            assert "accept_other" not in first.path_of(CONFIG).read_text() + second.path_of(CONFIG).read_text()
            screen.type("y\n")
            screen.expect("Accepted in both directions")

        # What alice and bob have agreed to does not cover carol.
        assert "Not accepted" in third.run(first.run(["mosctl", "invite"]).stdout.split()).stdout
        with start(third, "sh", "-c", WAITS, user="carol") as job:
            assert "is carol on node 3 but is alice" in refusal(third, "migrate", str(job.pid), "1")
            assert "only root" in refusal(third, "mosctl", "accounts", ACCEPT, user="carol")
            settled = json.loads(third.run(["mosctl", "--json", "accounts", ACCEPT]).stdout)["data"]
            assert [(one["other"], one["is_accepted"]) for one in settled["shared"]] == [("alice", True), ("bob", True)]
            migrate(third, job, 1, "carol")
        wait_for_map(lab)
        for home, host in (first, 3), (second, 1):
            home.wait_for(lambda home=home, host=host: is_placed_on(home, host), "a placed job")

        # A node that forbids it is not overruled.
        configure(first, "[migration]\naccept_other_accounts = false\n")
        assert ask(first, "reload")["changed"]
        veto = "(not accepted: node 1 sets accept_other_accounts = false)"
        third.wait_for(lambda: veto in third.run(["mosctl", "accounts", ACCEPT], check=False).stdout, "the veto")
        assert "carol" not in first.path_of(CONFIG).read_text()
