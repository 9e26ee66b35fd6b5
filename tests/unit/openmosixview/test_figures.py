"""What the pages show, computed: figures of the main table, pages of processes, metrics, orders for mosrun."""

import json
import re
from dataclasses import dataclass

import pytest

from migrated.linux import process_title
from omprotocol.errors import MosixError
from omprotocol.process_page import MAX_ROWS, Wanted, is_helper, page_of
from openmosixview.core.cluster_figures import cluster_figures, efficiency, with_details
from openmosixview.core.metrics_text import counters_text, metrics_text
from openmosixview.runs import mosrun_words, parallel_words
from openmosixview.sessions import MAX_SESSIONS, TOKEN_LIFE_S, Sessions
from tests.support.paths import CHECKOUT
from tests.support.view_bench import down_row, node_row


@pytest.mark.parametrize(
    ("nodes", "expected"),
    [
        ([], 100),
        ([(2, 0.0), (2, 0.0)], 100),
        ([(1, 1.0), (1, 0.0), (1, 0.0)], 100),  # one process cannot be spread
        ([(1, 2.0), (1, 0.0)], 50),  # one of two waits although a node is free
        ([(1, 3.0), (1, 3.0)], 100),  # all wait, none could be better off elsewhere
        ([(4, 1.0), (1, 4.0)], 70),
    ],
)
def test_efficiency_is_the_share_of_work_that_is_placed_well(nodes: list[tuple[int, float]], expected: int) -> None:
    assert efficiency(nodes) == expected


def test_the_row_of_all_nodes_counts_those_that_are_up() -> None:
    table = {"node": 1, "yardstick": 15000, "nodes": [down_row(3), node_row(2, load=100, cpus=3), node_row(1)]}
    figures = cluster_figures(table, {3: "failed"})
    assert [row["node"] for row in figures["nodes"]] == [1, 2, 3]
    assert figures["all"] == {
        "efficiency": 100,
        "load_percent": 75,
        "used_percent": 60,
        "total_bytes": 2000,
        "used_bytes": 1200,
        "cpus": 4,
        "up": 2,
        "nodes": 3,
    }
    assert figures["nodes"][2]["state"] == "failed"


def test_the_load_of_a_fast_node_is_a_load_of_processes() -> None:
    # One process on each of two processors of double speed, reported relative to a yardstick of 30000.
    table = {"node": 1, "yardstick": 30000, "nodes": [node_row(1, load=100, speed=30000, cpus=2, status=3 | 4 | 32)]}
    row = cluster_figures(table)["nodes"][0]
    assert (row["busy"], row["load_percent"], row["flags"]) == (1.0, 100, ["stay", "quiet"])


def test_rows_that_make_no_sense_are_shown_as_zero() -> None:
    table = {"node": "x", "yardstick": 0, "nodes": [None, {"node": -1, "up": 1, "load": "9", "tmem": True}, 7]}
    figures = cluster_figures(table)
    assert figures["own_node"] == 0
    assert [(row["up"], row["load_percent"], row["total_bytes"]) for row in figures["nodes"]] == [(False, 0, 0)]


@dataclass(frozen=True)
class Row:
    pid: int
    user: str = "om"
    node: int = 0
    nmigs: int = 0
    cpu_percent: float = 0.0
    rss_bytes: int = 0
    time_s: float = 0.0
    command: str = "job"
    state: str = "S"
    nice: int = 0
    guest: int = 0
    name: str = "job"


def test_idle_processes_and_helpers_are_hidden_on_request() -> None:
    shown = [
        Row(1, cpu_percent=1.0),
        Row(2, state="D"),
        Row(3, node=2),
        Row(4, guest=2),
        Row(5, cpu_percent=90.0, name="om-model", command="xz omdiscd.log"),
    ]
    hidden = [
        Row(6, cpu_percent=0.5),
        Row(7, cpu_percent=9.0, command="/opt/bin/python3 /usr/sbin/omdiscd -n"),
        Row(8, cpu_percent=9.0, name="om-home"),
        Row(9, state="R", name="python3", command="python3 -m openmosixview.collector.command -d"),
    ]
    assert all(is_helper("", name) for name in process_title.NAMES)
    assert page_of(shown + hidden, Wanted(sort="pid", descending=False, active_only=True)) == (shown, 5)
    assert page_of(shown + hidden, Wanted())[1] == 9


def test_names_counts_and_problems_are_joined_to_the_nodes() -> None:
    figures = cluster_figures({"node": 1, "nodes": [node_row(1), node_row(2), node_row(3), down_row(4)]})
    details = [
        {"node": 1, "name": "alpha", "guests": 0, "away": 3, "problems": []},
        {"node": 2, "name": "beta", "guests": 3, "away": None, "problems": ["no CRIU"]},
        {"node": 4, "name": "delta", "guests": 5, "away": 5, "problems": ["old news"]},
        "nonsense",
    ]
    joined = with_details(figures, {"nodes": details})
    assert [(row["name"], row["guests"], row["away"], row["problems"]) for row in joined["nodes"]] == [
        ("alpha", 0, 3, []),
        ("beta", 3, None, ["no CRIU"]),
        ("", None, None, []),
        ("delta", None, None, []),
    ]
    assert (joined["all"]["guests"], joined["all"]["away"]) == (3, 3)
    assert with_details(figures, {})["all"]["guests"] is None


def test_ten_thousand_processes_come_in_pages() -> None:
    rows = [Row(pid, cpu_percent=float(pid % 7), node=pid % 3) for pid in range(1, 10_001)]
    first, total = page_of(rows, Wanted())
    assert (len(first), total) == (MAX_ROWS, 10_000)
    assert [row.pid for row in first[:3]] == [6, 13, 20]  # equal ones stay in the order of their numbers
    last, _ = page_of(rows, Wanted(sort="pid", descending=False, offset=10**9))
    assert [last[0].pid, last[-1].pid] == [9801, 10_000]
    away, count = page_of(rows, Wanted(node=-1, sort="pid", descending=False))
    assert (away[0].pid, count) == (1, 6667)


def test_processes_are_filtered_by_text_user_and_node() -> None:
    rows = [Row(10, "eva", command="Simulate"), Row(101, "om", 2), Row(7, "om", command="<b>simulate</b>")]
    assert [row.pid for row in page_of(rows, Wanted(text="SIMUL", sort="pid", descending=False))[0]] == [7, 10]
    assert [row.pid for row in page_of(rows, Wanted(text="10", sort="nonsense", descending=False))[0]] == [10, 101]
    assert [row.pid for row in page_of(rows, Wanted(user="om", node=2))[0]] == [101]
    assert page_of([], Wanted(offset=400)) == ([], 0)


def test_metrics_have_base_units_and_no_pids() -> None:
    table = {"node": 1, "yardstick": 15000, "nodes": [node_row(1, load=50, status=3 | 16), down_row(2)]}
    text = metrics_text({"state": "ok"} | cluster_figures(table), processes_away=3, guests=None)
    lines = text.splitlines()
    assert 'openmosix_node_load_ratio{node="1",address="10.77.0.1"} 0.5' in lines
    assert 'openmosix_node_up{node="2",address="10.77.0.2"} 0' in lines
    assert 'openmosix_node_switch{node="1",address="10.77.0.1",switch="block"} 1' in lines
    assert "openmosix_processes_away 3" in lines
    assert "pid" not in text
    assert metrics_text({"state": "no-daemon"}, None, None).endswith("openmosix_daemon_up 0\n")


@pytest.mark.parametrize(
    ("order", "words"),
    [
        ({"command": "make -j8"}, ["-l", "--", "make", "-j8"]),
        ({"command": "echo 'a b'", "place": "home", "decay": "cpu"}, ["-h", "-c", "--", "echo", "a b"]),
        ({"command": "x", "place": "nodes", "nodes": "1-3, 7", "force": True}, ["-j1-3,7", "-F", "--", "x"]),
        ({"command": "-rm x", "place": "nomig"}, ["-L", "--", "-rm", "x"]),
        (
            {
                "command": "x",
                "place": "nodes",
                "nodes": "2",
                "unlock": True,
                "decay": "slow",
                "exec": "ends",
                "children": "yes",
                "argv0": "worker",
            },
            ["-j2", "-l", "-z", "-s", "-e", "-R", "--", "x", "worker"],
        ),
        *(({"command": line}, ["-l", "--", "sh", "-c", line]) for line in ("a && b", 'a "$b"', "A=1 b", "ls *", "cd")),
        ({"command": "x", "decay": "own", "rate": 900, "interval_s": 5}, ["-l", "-d900", "-t5", "--", "x"]),
        (
            {"command": "x", "place": "wide", "checkpoint": "a b", "every": "10m"},
            ["--wide", "--checkpoint", "a b", "--every", "10m", "--", "x"],
        ),
    ],
)
def test_orders_become_arguments_of_mosrun(order: dict[str, object], words: list[str]) -> None:
    assert mosrun_words(order) == words


@pytest.mark.parametrize(
    "order",
    [
        {},
        {"command": " "},
        {"command": "a | b", "argv0": "c"},
        {"command": "x\0y"},
        {"command": "x", "place": "moon"},
        {"command": "x", "place": []},
        {"command": "x", "place": "nodes", "nodes": "1;2"},
        {"command": "x", "place": "nodes", "nodes": "-F"},
        {"command": "x", "decay": "never"},
        {"command": "x", "decay": ["slow"]},
        {"command": "x", "decay": "own"},
        {"command": "x", "decay": "slow", "exec": ["ends"]},
        {"command": "x", "argv0": 7},
        {"command": "x", "checkpoint": 7},
        {"command": "x", "decay": "own", "rate": 1001, "interval_s": 1},
        {"command": ["x"]},
    ],
)
def test_orders_that_make_no_sense_start_nothing(order: dict[str, object]) -> None:
    with pytest.raises(MosixError):
        mosrun_words(order)


def test_a_parallel_order_is_one_for_every_node_that_is_meant() -> None:
    rows = [{"node": node, "up": node != 3} for node in (1, 2, 3, 5, 9)]
    order = {"command": "x", "place": "parallel", "first": 2, "last": 5, "unlock": True, "decay": "io"}
    assert parallel_words(order, rows) == ({2: ["-j2", "-i", "--", "x"], 5: ["-j5", "-i", "--", "x"]}, [3])
    assert list(parallel_words(order | {"inverse": True}, rows)[0]) == [1, 9]


@pytest.mark.parametrize(
    ("change", "why"),
    [
        ({"first": 3, "last": 2}, "behind the last"),
        ({"first": 4, "last": 8}, "no node within 4-8"),
        ({"first": 1, "last": 9, "inverse": True}, "no node outside 1-9"),
        ({"first": 3}, r"down \(3\)"),
        ({"first": "1"}, "whole number"),
        ({"command": ""}, "Which program"),
    ],
)
def test_a_parallel_order_for_no_node_is_refused(change: dict[str, object], why: str) -> None:
    rows = [{"node": node, "up": node != 3} for node in (1, 2, 3)]
    with pytest.raises(MosixError, match=why):
        parallel_words({"command": "x", "first": 1, "last": 3} | change, rows)


def test_a_token_opens_one_browser_once_and_not_for_ever() -> None:
    now = 0.0
    sessions = Sessions(lambda: now)
    token = sessions.new_token()
    cookie = sessions.exchange(token)
    assert cookie is not None
    assert sessions.is_known(cookie)
    assert sessions.exchange(token) is None
    late = sessions.new_token()
    now = TOKEN_LIFE_S
    assert sessions.exchange(late) is None
    assert sessions.exchange("") is None
    assert not sessions.is_known("")


def test_the_oldest_session_goes_when_there_are_too_many() -> None:
    now = 0.0
    sessions = Sessions(lambda: now)
    cookies = []
    for _ in range(MAX_SESSIONS + 1):
        now += 1
        cookies.append(sessions.exchange(sessions.new_token()) or "")
    assert not sessions.is_known(cookies[0])
    assert all(sessions.is_known(cookie) for cookie in cookies[1:])


def test_the_dashboard_asks_for_metrics_that_exist() -> None:
    dashboard = json.loads((CHECKOUT / "packaging/grafana/openmosix.json").read_text())
    table = {"node": 1, "yardstick": 15000, "nodes": [node_row(1)]}
    text = metrics_text({"state": "ok"} | cluster_figures(table), 0, 0) + counters_text([], {})
    known = set(re.findall(r"^# TYPE (\w+)", text, re.MULTILINE))
    asked = {
        name for panel in dashboard["panels"] for name in re.findall(r"openmosix_\w+", panel["targets"][0]["expr"])
    }
    assert asked <= known
