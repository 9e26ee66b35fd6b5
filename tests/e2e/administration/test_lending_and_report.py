"""A lent workstation takes a guest, sends it home when its owner works, and takes it again; the report counts it."""

import json
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import pytest

from omlab.node import Node
from omlab.process import NodeProcess
from tests.e2e.conftest import PYTHON, migrate, start
from tests.support.clusters import ask, configure, own_cluster, stay

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse, pytest.mark.timeout(300)]
SPIN = ("sh", "-c", "echo ready; while :; do :; done")
IDLE = "find /sys/fs/cgroup -path '*/openmosix-*/cpu.idle' -exec cat {} +"


@pytest.fixture
def pair(run_label: str) -> Iterator[tuple[Node, Node]]:
    with own_cluster(2, f"{run_label}-lend") as made:
        home, lent = made.nodes[1], made.nodes[2]
        stay(home, lent)
        configure(lent, "[balancing]\nlend = true\nowner_quiet_s = 2\n")
        ask(lent, "reload")
        lent.wait_for(lambda: ask(lent, "balancing.lending")["lent"], "the new setting")
        home.wait_for(lambda: home.run(["mosctl", "isup", "2"], check=False).stdout == "yes\n", "node 2")
        yield home, lent


@pytest.mark.slow
def test_a_lent_workstation_and_the_report_of_it(pair: tuple[Node, Node]) -> None:
    home, lent = pair

    def report() -> dict[str, Any]:
        data: dict[str, Any] = json.loads(home.run(["mosctl", "report", "--json"], user="om").stdout)["data"]
        return data

    def explanation(job: NodeProcess) -> str:
        return str(ask(home, "explain", pid=job.pid)["text"][0])

    with ExitStack() as ends:

        def spin(node: Node) -> NodeProcess:
            process = start(node, *SPIN, user="om")
            ends.callback(process.close)
            ends.callback(process.kill)
            return process

        job = spin(home)
        migrate(home, job, 2)
        assert explanation(job).startswith(f"Process {job.pid} runs on node 2")
        home.wait_for(lambda: explanation(job).endswith("is off (stay)."), "the end of its rest after the move")
        lent.wait_for(lambda: "1" in lent.run(["sh", "-c", IDLE], check=False).stdout.split(), "idle priority")
        home.wait_for(lambda: report()["total"]["cpu_s"] > 0, "CPU time on node 2")
        assert not ask(lent, "balancing.lending")["owner_active"]

        owner = spin(lent)
        home.wait_for(lambda: ask(home, "where", pid=job.pid)["node"] == 0, "the guest at home")
        home.wait_for(lambda: "because the owner of its host" in str(ask(home, "explain", pid=job.pid)), "the cause")
        assert "its owner is using" in home.run(["migrate", str(job.pid), "2"], check=False).stderr
        assert home.run(["mosctl", "status", "2"]).stdout.startswith("up,stay,block.\nTakes no guests now: its owner")

        owner.kill()
        lent.wait_for(lambda: not ask(lent, "balancing.lending")["owner_active"], "the end of the owner's load")
        migrate(home, job, 2)
        assert job.poll() is None
        (user,) = report()["users"]
        assert (user["user"], user["moves"], user["failures"]) == ("om", 3, {"blocked": 1})


def test_guests_take_no_more_than_the_owner_allows(pair: tuple[Node, Node]) -> None:
    home, lent = pair

    def node_2() -> dict[str, Any]:
        row: dict[str, Any] = ask(home, "node.table", heard=True)["nodes"][1]
        return row

    configure(lent, "[balancing]\nguest_cpus = 1\nguest_memory_mib = 64\n")
    ask(lent, "reload")
    home.wait_for(lambda: node_2().get("tmem") == 64 << 20, "the gossip of the limits")
    assert node_2()["cpus"] == ask(home, "node.facts", node=2)["cpus"] == 1
    program = "print('ready', flush=True); input(); memory = b'x' * (80 << 20); input()"
    with start(home, PYTHON, "-c", program, user="om") as job:
        migrate(home, job, 2)
        job.stdin.write(b"\n")
        home.wait_for(lambda: ask(home, "where", pid=job.pid)["node"] == 0, "the guest at home")
        assert "lending.over_limit" in lent.log()
        home.wait_for(lambda: "or guest_memory_mib in" in str(ask(home, "explain", pid=job.pid)), "the cause")
        assert "only 64 MiB (guest_memory_mib)" in home.run(["migrate", str(job.pid), "2"], check=False).stderr
        job.stdin.write(b"\n")
        assert job.wait() == 0
