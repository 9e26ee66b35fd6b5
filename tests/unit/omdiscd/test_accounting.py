"""The counters of moves and CPU time: counting, storing, adding up, and their two texts."""

from pathlib import Path
from typing import Any

import msgspec
import pytest

from moscmd.mosctl.report import add_up, as_text
from omdiscd.accounting import store
from omdiscd.accounting.counters import MAX_ROWS, CounterKey, Counters, Snapshot
from openmosixview.core.metrics_text import counters_text

NAMELESS = 4_000_000


def two_nodes() -> dict[str, Any]:
    home, host = Counters(Snapshot(100.0)), Counters(Snapshot(50.0))
    home.count_move(CounterKey(0, 1, 2))
    home.count_move(CounterKey(0, 1, 1))
    home.count_move(CounterKey(NAMELESS, 1, 2), "blocked")
    host.charge({"a": (CounterKey(0, 1, 2), 5400.0)})
    nodes = {"1": msgspec.to_builtins(home.snapshot()), "2": msgspec.to_builtins(host.snapshot())}
    return {"nodes": nodes, "missing": {"3": "Node #3 is down."}}


def test_cpu_time_is_counted_once_also_across_a_restart(tmp_path: Path) -> None:
    key = CounterKey(1000, 1, 2)
    counters = Counters(store.load(tmp_path))
    counters.charge({"a": (key, 3.0)})
    counters.charge({"a": (key, 0.0), "b": (key, 1.0)})  # a could not be read
    store.save(tmp_path, counters.snapshot())
    again = Counters(store.load(tmp_path))
    again.charge({"a": (key, 5.0)})
    assert [row.cpu_s for row in again.snapshot().rows] == [6.0]
    assert again.snapshot().charged == {"a": 5.0}


def test_placed_processes_are_counted_once_and_reported(tmp_path: Path) -> None:
    key = CounterKey(0, 1, 2)
    counters = Counters(store.load(tmp_path))
    counters.count_placed({"a": (key, 3)})
    store.save(tmp_path, counters.snapshot())
    again = Counters(store.load(tmp_path))
    again.count_placed({"a": (key, 5), "b": (key, 2)})
    lines = as_text(add_up({"nodes": {"2": msgspec.to_builtins(again.snapshot())}, "missing": {}}))
    assert [line.split() for line in lines[-2:]] == [["1", "7", "0"], ["2", "0", "7"]]


def test_a_damaged_file_starts_the_counts_again(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    (tmp_path / store.FILE_NAME).write_text('{"since": 1, "rows": [')
    assert store.load(tmp_path).rows == []
    assert "accounting.restarted_from_zero" in caplog.text


def test_rows_beyond_the_limit_are_added_up() -> None:
    counters = Counters(Snapshot(0.0))
    for uid in range(MAX_ROWS + 5):
        counters.count_move(CounterKey(uid, 1, 2))
    rows = counters.snapshot().rows
    assert (len(rows), rows[-1].uid, rows[-1].moves) == (MAX_ROWS + 1, -1, 5)


def test_the_report_per_user_node_and_cause() -> None:
    totals = add_up(two_nodes())
    assert (totals["since"], totals["total"]) == (
        50.0,
        {"moves": 2, "failures": {"blocked": 1}, "cpu_s": 5400.0, "placed": 0, "recovered": 0, "lost": 0},
    )
    first, *rest = (" ".join(line.split()) for line in as_text(totals) if line)
    assert first.endswith(": 2 moves, 1 failed, 1.5000 CPU hours run away from home.")
    assert rest == [
        "USER MOVES FAILED CPU HOURS AWAY",
        "root 2 0 1.5000",
        "4000000 0 1 0.0000",
        "NODE MOVES FAILED CPU HOURS AWAY GUESTS TAKEN NOT TAKEN CPU HOURS OF GUESTS",
        "1 2 1 1.5000 0 0 0.0000",
        "2 0 0 0.0000 1 1 1.5000",
        "FAILED CAUSE",
        "1 blocked: the destination took no guests",
        "The counts of node 3 are missing. Node #3 is down.",
    ]


def test_the_counters_as_metrics() -> None:
    text = counters_text(add_up(two_nodes())["rows"], {0: "root", NAMELESS: "CORP\\ann"})
    assert [line for line in text.splitlines() if not line.startswith("#")] == [
        'openmosix_moves_total{user="root",home="1",node="1"} 1',
        'openmosix_moves_total{user="root",home="1",node="2"} 1',
        'openmosix_move_failures_total{user="CORP\\\\ann",home="1",node="2",cause="blocked"} 1',
        'openmosix_away_cpu_seconds_total{user="root",home="1",node="2"} 5400.0',
        'openmosix_jobs_recovered_total{home="1"} 0',
        'openmosix_jobs_lost_total{home="1"} 0',
    ]
    assert "# TYPE openmosix_moves_total counter\n" in text
