"""What the first page says is wrong, and what the cluster has gained."""

import re
from typing import Any

import msgspec
import pytest

from omprotocol.node_activity import NodeActivity, NodeEvent, WaitingJobs
from openmosixview.core.cluster_figures import cluster_figures, with_details
from openmosixview.core.explanation import sentences_of
from openmosixview.core.gain import gain_of
from openmosixview.core.metrics_text import metrics_text
from openmosixview.core.move_failures import told_events
from openmosixview.core.trouble import trouble_of
from tests.support.view_bench import down_row, node_row

BLOCKED, STOPPED = 3 | 16, 3 | 128


def cluster(*nodes: tuple[dict[str, Any], NodeActivity | None], **details: Any) -> dict[str, Any]:
    table = {"node": 1, "yardstick": 15000, "nodes": [row for row, _activity in nodes]}
    rows = [{"node": row["node"], "activity": msgspec.to_builtins(activity)} | details for row, activity in nodes]
    return {"state": "ok"} | with_details(cluster_figures(table), {"nodes": rows})


def failures(*events: tuple[str, int, float]) -> list[dict[str, Any]]:
    made = [NodeEvent("failed", age_s, 1, target, "job", cause=cause) for cause, target, age_s in events]
    return told_events(msgspec.to_builtins(made))


WELL = cluster((node_row(1), NodeActivity()), (node_row(2), NodeActivity(lent=True)))
WAITING = cluster((node_row(1), NodeActivity(waiting=[WaitingJobs(3, 2, 7230.0)])), (down_row(3), None))


def test_a_cluster_that_is_well_has_no_trouble() -> None:
    assert trouble_of(WELL, failures(("unmovable", 2, 1.0), ("timeout", 2, 601.0))) == []


def test_waiting_jobs_come_first_and_say_when_they_are_killed() -> None:
    waiting, down = trouble_of(WAITING, failures(("peer-timeout", 3, 1.0)))
    assert (waiting["level"], waiting["title"], waiting["nodes"]) == ("bad", "2 jobs are waiting for node 3", (1,))
    assert "the first is killed in 2\N{NO-BREAK SPACE}h." in waiting["remedy"]
    assert (down["title"], down["action"]) == ("Node 3 is down", "doctor")


def test_a_waiting_job_with_a_recovery_point_is_not_said_to_be_killed() -> None:
    (waiting,) = trouble_of(cluster((node_row(1), NodeActivity(waiting=[WaitingJobs(3, 1, recoverable=1)]))), [])
    assert waiting["remedy"] == "Failing that, it is recovered at home after `recover_after_s`."


def test_lost_jobs_are_trouble_and_recovered_ones_are_not() -> None:
    events = [NodeEvent("lost", 70.0, 1, 2, "", count=2), NodeEvent("recovered", 5.0, 1, 2, "")]
    (lost,) = trouble_of(WELL, told_events(msgspec.to_builtins(events)))
    assert lost["title"] == "2 jobs were lost with node 2, 1 min ago"


def test_a_loss_names_the_user_and_the_home() -> None:
    (event,) = told_events(msgspec.to_builtins([NodeEvent("lost", 70.0, 1, 2, "", uid=1000)]))
    (lost,) = trouble_of(WELL, [event | {"user": "om"}])
    assert lost["title"] == "1 job of om was lost with node 2, 1 min ago"
    assert lost["cause"].endswith("Home was node 1.")


@pytest.mark.parametrize(
    ("status", "activity", "title"),
    [
        (BLOCKED, NodeActivity(drained=True), "Node 1 is drained"),
        (BLOCKED, NodeActivity(lent=True, owner_active=True), "Node 1 is lent, and in use"),
        (BLOCKED, NodeActivity(lent=True), "Node 1 is blocked"),
        (STOPPED, NodeActivity(drained=True), "Node 1 is stopped"),
        (3, None, "Node 1 is not reporting"),
    ],
)
def test_a_node_is_listed_once_with_the_true_cause(status: int, activity: NodeActivity | None, title: str) -> None:
    assert [item["title"] for item in trouble_of(cluster((node_row(1, status=status), activity)), [])] == [title]


def test_many_nodes_share_one_item() -> None:
    many = [(down_row(node), None) for node in range(1, 151)] + [(node_row(n), NodeActivity()) for n in (151, 152)]
    down, unable = trouble_of(cluster(*many, problems=["it has no CRIU"]), [])
    assert down["title"] == "Nodes 1, 2, 3, 4 and 146 more are down"
    assert unable["title"] == "Nodes 151 and 152 are unable to take jobs"
    assert "it has no CRIU" in unable["cause"]


def test_a_node_that_refuses_a_user_is_trouble_and_counts_as_unable() -> None:
    why = "node 2 takes only declared accounts; declare om"
    figures = cluster((node_row(2), NodeActivity()), refused_users=[why])
    (item,) = trouble_of(figures, [])
    assert (item["title"], item["cause"], item["remedy"]) == (
        "Node 2 is refusing the jobs of some users",
        "Node 2 takes only declared accounts.",
        "Declare om.",
    )
    assert re.search(r"^openmosix_node_unable\{.*\} 1$", metrics_text(figures, 0, 0), re.MULTILINE)


def test_failed_moves_are_grouped_by_cause() -> None:
    found = trouble_of(WELL, failures(("link-lost", 2, 5.0), ("pages-lost", 4, 90.0), ("later-code", 2, 70.0)))
    assert [item["title"] for item in found] == [
        "2 moves to nodes 2 and 4 failed, the last 5 s ago",
        "A move to node 2 failed 1 min ago",
    ]
    assert all(item["cause"] and item["remedy"] for item in found)


def test_the_gain_adds_up_all_nodes() -> None:
    old = {"uid": 1000, "moves": 2, "cpu_s": 30.0}
    nodes = {"1": {"since": 9.0, "rows": [old]}, "2": {"since": 5.0, "rows": [old | {"uid": 7, "placed": 40}]}}
    gain = gain_of({"nodes": nodes, "missing": {"3": "down"}}, 1000)
    assert gain.items() >= {"since": 5.0, "cpu_s": 60, "own_cpu_s": 30, "moves": 4, "placed": 40, "missing": 1}.items()


def test_the_window_of_a_process_has_no_line_of_the_trace() -> None:
    reasons = ["Process 7 stays on node 1: it is locked.", "The last decision to move it: refused."]
    figures = ["Node 1 (here): load 50 %.", "Process 7 (its home): used 3.0 CPU seconds.", "Node 2: load 0 %."]
    lines = [*figures, "node: node 2: would be loaded 4.90 [-2.87]"]
    explained = {"text": reasons, "figures": lines, "terms": [{"step": "node"}]}
    assert sentences_of(explained) == {"reasons": reasons, "figures": figures}
