"""A uid changes hands while its user has a standing jail."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from omlab.node import Node
from tests.e2e.conftest import ask, start
from tests.support.placed_lab import PlacedLab, placed_lab

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
ECHO = ("mosrun", "-2", "sh", "-c", "echo ready; while read line; do echo $line; done")


@pytest.fixture(scope="module")
def lab(run_label: str) -> Iterator[PlacedLab]:
    with placed_lab(f"{run_label}-accounts") as made:
        yield made


def name_uid(node: Node, uid: int, name: str) -> None:
    passwd = node.path_of("/etc/passwd")
    others = [line for line in passwd.read_text().splitlines() if f":{uid}:" not in line]
    passwd.write_text("\n".join([*others, f"{name}:x:{uid}:{uid}::/tmp:/bin/sh\n"]))


def is_taken(lab: PlacedLab, user: str) -> bool:
    with start(lab.home, *ECHO, user=user) as job:
        return lab.is_placed(job.pid)


def test_the_next_job_stays_at_home_when_the_uid_goes_to_another_account_of_the_host(lab: PlacedLab) -> None:
    name_uid(lab.home, 4243, "alice")
    lab.home.wait_for(lambda: is_taken(lab, "alice"), "a placed job")
    with start(lab.home, *ECHO, user="alice") as earlier:
        name_uid(lab.host, 4243, "bob")
        assert not is_taken(lab, "alice")
        assert ask(earlier, "on") == "on"
    assert "uid 4243 now belongs to bob there" in lab.home.run(["mosctl", "decisions"]).stdout
    name_uid(lab.host, 4243, "alice")
    lab.home.wait_for(lambda: is_taken(lab, "alice"), "a job in a new jail")


def test_a_new_owner_of_the_uid_at_home_does_not_get_the_old_jail(lab: PlacedLab) -> None:
    for node in (lab.home, lab.host):
        name_uid(node, 4244, "carol")
    lab.home.wait_for(lambda: is_taken(lab, "carol"), "a placed job")
    with start(lab.home, *ECHO, user="carol"):
        name_uid(lab.home, 4244, "dave")
        lab.home.wait_for(lambda: "placer.new_account" in lab.home.log(), "the placer's notice")
        assert not is_taken(lab, "dave")
        lab.home.wait_for(lambda: not is_taken(lab, "dave") and "is carol on node 2" in lab.home.log(), "the refusal")
