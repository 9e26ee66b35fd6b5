"""The collector as a program: sampling, a daemon that goes away, a full file, kill -9, start and stop."""

import contextlib
import os
import signal
import sqlite3
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from omprotocol.errors import MosixError
from omprotocol.process_rows import ProcessRow, as_plain
from openmosixview.collector import command, reading
from openmosixview.collector.control import CollectorControl
from openmosixview.collector.sampler import HistorySampler
from openmosixview.collector.schema import open_history
from tests.support.view_bench import ViewBench, node_row, view_bench

T = 1_700_000_400


@pytest.fixture
async def bench(tmp_path: Path) -> AsyncIterator[ViewBench]:
    async with view_bench(tmp_path) as made:
        yield made


@pytest.fixture
def history(tmp_path: Path) -> Iterator[sqlite3.Connection]:
    connection = open_history(tmp_path / "collector/history.db", create=True)
    yield connection
    connection.close()


async def test_samples_processes_and_migrations_of_all_nodes_are_recorded(
    bench: ViewBench, history: sqlite3.Connection
) -> None:
    now = T
    sampler = HistorySampler(bench.view.client, history, lambda: now)
    pid = os.getpid()
    move = {"serial": 4, "age_s": 3.0, "pid": 9, "from_node": 2, "to_node": 1, "command": "job", "frozen_ms": 3.0}
    row = ProcessRow(9, 77, 1000, "om", 1, 1, False, "", "S", 0, 50.0, 4096, 1.0, "job", "job 9")
    bench.control.answers["process.list"] = lambda _args: {"processes": [{"pid": pid, "where": 2, "nmigs": 1}]}
    bench.control.answers["node.ask"] = lambda _args: {"rows": [as_plain(row)]}
    bench.control.answers["moves"] = lambda args: {
        "nodes": {} if args["seen"] else {"2": {"life": "a", "serial": 4, "moves": [move]}}
    }
    for _ in range(2):
        await sampler.sample()
        now += 10
    assert sampler.failure == ""
    assert [len(line["load"]) for line in reading.series(history, T, now)["nodes"].values()] == [2, 2]
    assert [(one["home"], one["pid"], one["to"]) for one in reading.events(history, T - 5, now)["moves"]] == [(2, 9, 1)]
    assert reading.processes_at(history, 1, now)["rows"][0]["pid"] == pid
    assert reading.processes_at(history, 2, now)["rows"][0]["command"] == "job 9"
    assert len(bench.control.asked_for("node.ask")) == 1, "once a minute is enough"


async def test_a_build_is_one_entry_and_its_processes_are_recorded_at_every_sample(
    bench: ViewBench, history: sqlite3.Connection
) -> None:
    now = T
    sampler = HistorySampler(bench.view.client, history, lambda: now)
    bench.control.answers["process.list"] = lambda _args: {"processes": []}
    bench.control.answers["node.ask"] = lambda _args: {"rows": []}
    earlier = {"kind": "started", "age_s": 500.0, "home": 1, "target": 2, "command": "rustc"}
    # The first build lasts from T - 4 to T + 19, and the second begins at T + 58.
    for series in (0, 4.1, 5), (0, 13.8, 30), (1, 23, 60), (11, 23, 60), (21, 23, 60), (31, 23, 60), (0, 2, 7):
        build = earlier | {"command": "gcc"} | dict(zip(("age_s", "span_s", "count"), series, strict=True))
        bench.control.answers["node.details"] = lambda _args, build=build: {"events": [build, earlier]}
        await sampler.sample()
        now += 10
    assert sampler.failure == ""
    starts = [(one["command"], one["last_t"], one["count"]) for one in reading.starts(history, 0, now)]
    assert starts == [("gcc", T + 19, 60), ("gcc", T + 60, 7)]
    assert reading.moments(history, 1) == [T, T + 10, T + 20, T + 60]


async def test_a_silent_daemon_leaves_a_gap(bench: ViewBench, history: sqlite3.Connection) -> None:
    now = T
    sampler = HistorySampler(bench.view.client, history, lambda: now)
    await sampler.sample()
    table = bench.control.answers.pop("node.table")
    now += 10
    await sampler.sample()
    assert "node.table" in sampler.failure
    bench.control.answers["node.table"] = table
    now += 10
    await sampler.sample()
    assert sampler.failure == ""
    assert [point[0] for point in reading.series(history, T, now)["nodes"][1]["load"]] == [T, T + 20]


async def test_a_full_history_makes_room(bench: ViewBench, history: sqlite3.Connection) -> None:
    now = T
    sampler = HistorySampler(bench.view.client, history, lambda: now)
    rows = [node_row(number) for number in range(1, 65)]
    bench.control.answers["node.table"] = lambda _args: {"node": 1, "yardstick": 15000, "nodes": rows}
    await sampler.sample()
    pages = history.execute("PRAGMA page_count").fetchone()[0]
    history.execute(f"PRAGMA max_page_count = {pages + 4}")
    for _ in range(60):
        now += 10
        await sampler.sample()
    first, last = reading.span(history) or (0, 0)
    assert first > T  # the oldest samples were dropped
    assert last > T + 300
    assert history.execute("PRAGMA integrity_check").fetchone() == ("ok",)


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A disk of one megabyte."""
    disk = tmp_path / "disk"
    disk.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1m", "tmpfs", disk], check=True)
    yield disk
    subprocess.run(["umount", disk], check=True)


@pytest.mark.root
async def test_a_full_disk_loses_only_what_could_not_be_written(bench: ViewBench, small_disk: Path) -> None:
    now = T
    with contextlib.closing(open_history(small_disk / "history.db", create=True)) as history:
        sampler = HistorySampler(bench.view.client, history, lambda: now)
        await sampler.sample()
        with contextlib.suppress(OSError), (small_disk / "filler").open("wb", buffering=0) as filler:
            while True:
                filler.write(bytes(1024))
        while not sampler.failure:  # what was reserved before is used up first
            now += 10
            await sampler.sample()
        assert sampler.failure == "database or disk is full"
        last = now
        (small_disk / "filler").unlink()
        now += 10
        await sampler.sample()
        assert sampler.failure == ""
        times = [point[0] for point in reading.series(history, T, now)["nodes"][1]["load"]]
        assert times == [t for t in range(T, now + 1, 10) if t != last]
        assert history.execute("PRAGMA integrity_check").fetchone() == ("ok",)


KILLED = """
import sys
from pathlib import Path
from openmosixview.collector.schema import open_history
from openmosixview.collector.writing import add_samples
connection = open_history(Path(sys.argv[1]), create=True)
facts = {"up": True, "busy": 0.5, "used_bytes": 1, "total_bytes": 2, "address": "a", "cpus": 1, "speed": 1}
t = 1700000000
while True:
    add_samples(connection, t, [facts | {"node": node} for node in range(64)])
    print(t, flush=True)
    t += 10
"""


def test_a_killed_collector_leaves_whole_samples(tmp_path: Path) -> None:
    path = tmp_path / "history.db"
    writer = subprocess.Popen([sys.executable, "-c", KILLED, path], stdout=subprocess.PIPE, text=True)
    assert writer.stdout is not None
    try:
        told = [int(writer.stdout.readline()) for _ in range(40)]
    finally:
        writer.send_signal(signal.SIGKILL)
        writer.wait()
        told += [int(line) for line in writer.stdout.read().split()]
        writer.stdout.close()
    connection = open_history(path)
    try:
        assert connection.execute("PRAGMA integrity_check").fetchone() == ("ok",)
        counts = dict(connection.execute("SELECT t, count(*) FROM samples GROUP BY t").fetchall())
        assert set(counts.values()) == {64}
        assert set(told) <= set(counts)
    finally:
        connection.close()


def test_start_once_checkpoint_save_and_stop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("RUN", "STATE", "ETC"):
        monkeypatch.setenv(f"OPENMOSIX_{name}_DIR", str(tmp_path / name))
    control = CollectorControl(tmp_path / "collector")
    assert control.start() == "collector started"
    try:
        assert control.running_pid() > 0
        assert control.state()["state"] == "late"  # there is no daemon to ask
        with pytest.raises(MosixError, match="running already"):
            control.start()
        assert control.checkpoint("one") == "checkpoint set"
        assert control.save().startswith("history saved")
    finally:
        assert control.stop() == "collector stopped"
    assert control.running_pid() == 0
    with pytest.raises(MosixError, match="No collector"):
        control.stop()


def test_the_stale_pid_of_a_dead_collector_is_never_signalled(tmp_path: Path) -> None:
    (tmp_path / "collector.pid").write_text(f"{os.getpid()}\n")
    control = CollectorControl(tmp_path)
    assert control.running_pid() == 0
    with pytest.raises(MosixError, match="No collector"):
        control.stop()


def test_a_link_in_place_of_the_lock_is_not_followed(tmp_path: Path) -> None:
    victim = tmp_path / "victim"
    victim.write_text("precious")
    (tmp_path / "collector").mkdir()
    (tmp_path / "collector/collector.pid").symlink_to(victim)
    with pytest.raises(OSError, match=r"symbolic link|loop"), CollectorControl(tmp_path / "collector").locked():
        pytest.fail("the lock was taken")
    assert victim.read_text() == "precious"


@pytest.mark.parametrize(
    ("words", "status", "said"),
    [
        ([], 2, "openmosixcollector -d"),
        (["-k"], 4, "No collector is running"),
        (["-n"], 4, "There is no history yet"),
        (["-r"], 4, "There is no history yet"),
        (["--export", "csv"], 4, "There is no history yet"),
        (["--state"], 1, "The collector is off"),
        (["-d", "-k"], 2, "not allowed with"),
        (["--bogus"], 2, "--bogus"),
    ],
)
def test_command_line_arguments(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], words: list[str], status: int, said: str
) -> None:
    assert command.main([*words, "--directory", str(tmp_path / "none")]) == status
    captured = capsys.readouterr()
    assert said in captured.out + captured.err
