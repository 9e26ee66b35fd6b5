"""What users see of a build: the process lists and the timeline, with real compilers."""

import contextlib
import json
import sys
from collections.abc import Iterator
from typing import Any

import pytest

from omlab.cluster import Cluster
from omlab.node import Node
from omlab.process import PIPE, NodeProcess
from tests.support.clusters import ask, configure, own_cluster, start_daemons, wait_for_map
from tests.support.placed_lab import PATIENT, SHELL, wait_until_placing

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.timeout(400)]
SOURCES = [f"part{number}.c" for number in range(8)]
BUSY_S = 0.3
_REQUEST = "import json, sys, omprotocol.control as c; print(json.dumps(c.request(*json.loads(sys.argv[1]))))"


def expansion(levels: int) -> str:
    """A C file that keeps the preprocessor busy for a time proportional to 2 ** `levels`, in little memory."""
    macros = "".join(f"#define M{level + 1} M{level} | M{level}\n" for level in range(levels))
    return f"#define M0 1\n{macros}#if M{levels}\n#endif\n"


@pytest.fixture(scope="module")
def lab(run_label: str) -> Iterator[Cluster]:
    with own_cluster(2, f"{run_label}-watch", start_daemon=False, real_time=True) as cluster:
        for node in cluster.nodes.values():
            configure(node, PATIENT)
        start_daemons(*cluster.nodes.values())
        wait_for_map(cluster)
        wait_until_placing(cluster.nodes[1])
        yield cluster


def ask_as(user: str, node: Node, verb: str, /, **args: object) -> Any:
    command = [sys.executable, "-c", _REQUEST, json.dumps([verb, args])]
    return json.loads(node.run(command, user=user, directory="/tmp").stdout)


@contextlib.contextmanager
def placed(home: Node, *command: str) -> Iterator[NodeProcess]:
    """A program that was started on node 2.  If its start takes too long it is moved instead, and is started again."""
    for _attempt in range(10):
        with home.popen(["mosrun", "-2", *command], user="om", directory="/tmp", stdin=PIPE) as job:
            if home.wait_for(lambda job=job: stays_away(home, job.pid), "its start")[0] == "placed":
                yield job
                return
    pytest.fail(f"{command[0]} was never placed")


def stays_away(home: Node, pid: int) -> list[str]:
    return [how for how, node, _has_ended in stays_of(home, pid) if node]


def stays_of(home: Node, pid: int) -> list[tuple[str, int, bool]]:
    """How each stay of the process began, where, and whether it has ended."""
    stays = sorted(ask(home, "timeline")["stays"], key=lambda stay: stay["began"])
    return [(one["how"], one["node"], one["ended"] is not None) for one in stays if one["pid"] == pid]


def test_a_placed_compiler_is_listed_once_with_the_time_of_its_children(lab: Cluster) -> None:
    home, host = lab.nodes.values()
    home.path_of("/tmp/endless.c").write_text(expansion(60))

    def rows(node: Node, /, **wanted: object) -> list[dict[str, Any]]:
        return list(ask(node, "process.table", text="endless.c", **wanted)["rows"])

    with placed(home, "gcc", "-ftrack-macro-expansion=0", "-c", "endless.c") as gcc:
        home.wait_for(lambda: any(row["time_s"] >= BUSY_S for row in rows(home, node=2)), "the CPU time of cc1")
        home.wait_for(lambda: any("part_of" in row for row in ask(home, "process.list")["processes"]), "its helper")
        assert [(row["pid"], row["node"]) for row in rows(home)] == [(gcc.pid, 2)]
        (ps,) = (line.split() for line in home.run(["mps", "axuww"]).stdout.splitlines() if "endless.c" in line)
        assert (ps[1], ps[7], float(ps[2]) > 0) == (str(gcc.pid), "2", True)
        screen = home.run(["mtop", "-b", "-n", "1", "-c"], environment={"COLUMNS": "300"}).stdout
        (top,) = (line.split() for line in screen.splitlines() if "endless.c" in line)
        assert (top[0], top[2]) == (str(gcc.pid), "2")
        assert float(top[11].partition(":")[2]) >= BUSY_S
        assert {(row["name"], row["jail_of"]) for row in rows(host)} == {("gcc", 1), ("cc1", 1)}
        assert rows(host, guests="none") == []


def test_the_timeline_has_each_file_of_a_build_for_its_owner_only(lab: Cluster) -> None:
    home, host = lab.nodes.values()
    for name in SOURCES:
        home.path_of(f"/tmp/{name}").write_text(expansion(17))
    make = ["make", "-sB", "-j8", "CC=gcc", *(name.replace(".c", ".o") for name in SOURCES)]

    def stays() -> list[dict[str, Any]]:
        """On a slow machine the balancer may also move a cc1, which then has stays of its own."""
        return [one for one in ask(home, "timeline")["stays"] if one["file"] in SOURCES and one["program"] != "cc1"]

    def is_spread() -> bool:
        home.run(make, user="om", directory="/tmp", timeout_s=200)
        seen = stays()
        is_away = any(one["how"] == "placed" and one["node"] == 2 and one["cpu_s"] for one in seen)
        is_at_home = any(one["how"] == "started" and one["node"] == 0 for one in seen)
        return is_away and is_at_home and {one["file"] for one in seen} == set(SOURCES)

    home.wait_for(is_spread, "runs at home and away", timeout_s=300)
    home.wait_for(lambda: all(one["ended"] for one in stays()), "the end of all runs")
    assert {(one["program"], one["uid"], one["began"] < one["ended"]) for one in stays()} == {("gcc", 1000, True)}
    for node in home, host:
        for user in "om", "nobody":
            files = set(SOURCES) if (node, user) == (home, "om") else set()  # the host's om is a stranger at home
            seen = ask_as(user, node, "node.ask", node=1, verb="timeline")["stays"]
            assert {one["file"] for one in seen} & set(SOURCES) == files
            assert any(one["program"] == "gcc" for one in seen)


@pytest.mark.slow
def test_the_timeline_follows_a_job_home_and_away_again(lab: Cluster) -> None:
    home = lab.nodes[1]

    def wait_for_stays(pid: int, *stays: tuple[str, int, bool]) -> None:
        home.wait_for(lambda: stays_of(home, pid) == list(stays), f"the stays {stays}")

    with placed(home, SHELL, "-c", "read line") as job:
        wait_for_stays(job.pid, ("placed", 2, False))
        ask(home, "migrate", pid=job.pid, to="home")
        wait_for_stays(job.pid, ("placed", 2, True), ("returned", 0, False))
        ask(home, "migrate", pid=job.pid, to=2)
        wait_for_stays(job.pid, ("placed", 2, True), ("returned", 0, True), ("moved", 2, False))
    wait_for_stays(job.pid, ("placed", 2, True), ("returned", 0, True), ("moved", 2, True))
