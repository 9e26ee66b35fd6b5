"""A node's latest moves, failures and starts, and their merging over all nodes."""

from omdiscd.core.recent_events import KEPT_PER_KIND, TOLD_PER_KIND, RecentEvents, newest_events
from omprotocol.node_activity import NodeEvent


def test_a_build_takes_one_entry_and_displaces_no_move() -> None:
    recent = RecentEvents()
    recent.add(NodeEvent("moved", 0, 1, 2, "gmx"), 0.0)
    for number in range(1001):
        recent.add(NodeEvent("started", 0, 1, 2 + number % 3, "cc1"), 10 + number / 100)
    moved, started = recent.events(25.0)
    assert (moved.command, moved.age_s, moved.count) == ("gmx", 25.0, 1)
    assert (started.count, started.hosts, started.span_s, started.age_s) == (1001, 3, 10.0, 5.0)


def test_a_series_ends_at_a_pause() -> None:
    recent = RecentEvents()
    for at in (0.0, 20.0, 60.0):
        recent.add(NodeEvent("started", 0, 1, 2, "cc1"), at)
    assert [event.count for event in recent.events(60.0)] == [2, 1]


def test_failures_are_merged_by_cause_and_target_but_moves_never() -> None:
    recent = RecentEvents()
    for pid, target, cause in ((7, 2, "timeout"), (8, 3, "timeout"), (9, 2, "timeout"), (10, 2, "busy")):
        recent.add(NodeEvent("failed", 0, 1, target, "job", pid=pid, cause=cause), 0.0)
    assert [(event.pid, event.count) for event in recent.events(0.0)] == [(8, 1), (9, 2), (10, 1)]
    for pid in range(100):
        recent.add(NodeEvent("moved", 0, 1, 2, "job", pid=pid), 0.0)
    assert [event.pid for event in recent.events(0.0) if event.kind == "moved"] == list(range(100 - KEPT_PER_KIND, 100))


def test_the_newest_of_all_nodes_keep_room_for_each_kind() -> None:
    moves = [([NodeEvent("moved", 1.0, node, 1, "job")], float(node)) for node in range(200, 0, -1)]
    newest = newest_events([([NodeEvent("failed", 500.0, 1, 2, "job", cause="timeout")], 0.0), *moves])
    assert [event.age_s for event in newest] == [*(1.0 + node for node in range(1, TOLD_PER_KIND + 1)), 500.0]
