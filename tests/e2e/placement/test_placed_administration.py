"""Placed processes are listed, moved, expelled and counted like other guests, also by daemons that have restarted."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from omlab.cluster import Cluster
from omlab.node import Node
from omlab.process import NodeProcess
from tests.e2e.conftest import PYTHON, ask, migrate, start
from tests.support.clusters import ask as verb
from tests.support.clusters import configure, own_cluster, start_daemons, stay, wait_for_map
from tests.support.placed_lab import PLACING, is_placed, wait_until_placing
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse, pytest.mark.timeout(300)]
WORK_S = 0.1
"""The report counts whole clock ticks, and Python alone can start in less than one."""
COUNTER = f"""
import sys, time
until = time.process_time() + {WORK_S}
while time.process_time() < until: pass
print('ready', flush=True)
for count, _ in enumerate(sys.stdin, 1): print(count, flush=True)
"""


@pytest.fixture(scope="module")
def two_nodes(run_label: str) -> Iterator[Cluster]:
    with own_cluster(2, f"{run_label}-placed-admin", start_daemon=False, real_time=True) as made:
        for node in made.nodes.values():
            configure(node, PLACING)
        start_daemons(*made.nodes.values())
        wait_for_map(made)
        stay(*made.nodes.values())
        yield made
        print(made.logs())


def placed(home: Node) -> NodeProcess:
    job = start(home, "mosrun", "-2", PYTHON, "-c", COUNTER, user="om")
    assert is_placed(home, job.pid), home.run(["mosctl", "decisions"]).stdout
    return job


def where(home: Node, job: NodeProcess) -> tuple[int, int]:
    answer = verb(home, "where", pid=job.pid)
    return answer["node"], answer["nmigs"]


def guests(host: Node) -> list[int]:
    return [guest["pid"] for guest in verb(host, "guests")["guests"]]


@pytest.mark.slow
def test_new_daemons_list_a_placed_process_and_move_it(two_nodes: Cluster) -> None:
    home, host = pair = tuple(two_nodes.nodes.values())
    wait_until_placing(home)
    with placed(home) as job:
        for node in pair:
            node.kill_daemon()
        assert ask(job, "") == "1"
        start_daemons(*pair)
        wait_for_map(two_nodes)
        assert (where(home, job), guests(host)) == ((2, 1), [job.pid])
        (row,) = json.loads(home.run(["mps", "--json", "-p", str(job.pid)]).stdout)["data"]
        assert row["node"] == 2

        migrate(home, job, "home", "om")
        assert (where(home, job), ask(job, "")) == ((0, 2), "2")
        migrate(home, job, 2, "om")
        assert (where(home, job), ask(job, "")) == ((2, 3), "3")
        migrate(home, job, "home", "om")
    host.wait_for(lambda: not guests(host), "the end of the guest")


@pytest.mark.parametrize(
    ("node", "command"), [(0, ["mosctl", "bring"]), slow(1, ["mosctl", "expel"]), (1, ["omdiscd", "--evacuate"])]
)
def test_emptying_a_node_covers_placed_processes(two_nodes: Cluster, node: int, command: list[str]) -> None:
    home, _ = pair = tuple(two_nodes.nodes.values())

    def total() -> dict[str, Any]:
        return dict(json.loads(home.run(["mosctl", "report", "--json"]).stdout)["data"]["total"])

    wait_until_placing(home)
    before = total()
    with placed(home) as first, placed(home) as second:
        pair[node].run(command)
        assert [(where(home, job)[0], ask(job, "")) for job in (first, second)] == [(0, "1"), (0, "1")]
    home.wait_for(lambda: total()["placed"] >= before["placed"] + 2, "both in the report")
    home.wait_for(lambda: total()["cpu_s"] > before["cpu_s"] + WORK_S, "their CPU time in the report")
    for one in pair:
        one.run(["mosctl", "noblock"])
        one.run(["mosctl", "nolstay"])


def jail_of(host: Node, job: NodeProcess) -> Path:
    (entry,) = host.path_of("/run/openmosix/standing").glob(f"*/jobs/{job.pid}.*")
    return entry.parents[1]


def list_equal_files(cluster: Cluster, node: Node) -> None:
    """Change a setting of [mfs] and no other."""
    config = node.path_of("/etc/openmosix/openmosix.toml")
    config.write_text(config.read_text().replace("[mfs]\n", '[mfs]\nidentical = ["/opt"]\n'))
    assert verb(node, "reload")["changed"]
    node.wait_for(lambda: "/opt" in node.path_of("/run/openmosix/mfs/equal-trees.json").read_text(), "the restart")
    node.wait_for_daemon()
    wait_for_map(cluster)


@pytest.mark.slow
def test_a_standing_jail_takes_no_job_after_a_change_of_mfs_on_either_node(two_nodes: Cluster) -> None:
    home, host = two_nodes.nodes.values()

    def is_refused() -> bool:
        home.run(["mosrun", "-2", "true"], user="om", check=False)
        return "its [mfs] settings have changed" in home.run(["mosctl", "decisions"]).stdout

    wait_until_placing(home)
    with placed(home) as first:
        first_jail, logged = jail_of(host, first), len(home.log())
        list_equal_files(two_nodes, home)
        home.wait_for(lambda: "placer.new_settings" in home.log()[logged:], "the placer's new settings")
        wait_until_placing(home)
        with placed(home) as second:
            assert (second_jail := jail_of(host, second)) != first_jail
            list_equal_files(two_nodes, host)
            home.wait_for(is_refused, "the refusal")
            assert (ask(first, "go"), ask(second, "go")) == ("1", "1")
    wait_until_placing(home)
    with placed(home) as third:
        assert jail_of(host, third) not in (first_jail, second_jail)


@pytest.mark.slow
def test_a_changed_setting_applies_to_the_next_job_while_an_earlier_one_runs_on(two_nodes: Cluster) -> None:
    home, host = two_nodes.nodes.values()

    wait_until_placing(home)
    with placed(home) as earlier:
        old_jail, logged = jail_of(host, earlier), len(home.log())
        configure(home, PLACING + "[migration]\nrecover = false\n")
        assert verb(home, "reload")["changed"]
        home.wait_for(lambda: "placer.new_settings" in home.log()[logged:], "the placer's new settings")
        home.wait_for_daemon()
        wait_for_map(two_nodes)
        wait_until_placing(home)
        with placed(home) as later:
            assert jail_of(host, later) != old_jail
            assert "recovery is switched off" in home.run(["mosctl", "explain", str(later.pid)]).stdout
            assert (ask(earlier, "go"), is_placed(home, earlier.pid)) == ("1", True)
    host.wait_for(lambda: not old_jail.exists(), "the end of the old jail")
