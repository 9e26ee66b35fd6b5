"""Writes to the history database: samples, checkpoints, migrations, placed starts, downsampling and saving.

Each change is one transaction, so a collector that is killed never leaves a partial change.
"""

import json
import os
import sqlite3
import zlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from omprotocol.errors import MosixError
from omprotocol.node_activity import NodeEvent
from omprotocol.reason import as_utf8

STEPS_S = (10, 120, 900)
"""Seconds between samples: as recorded, and after each stage of downsampling."""
KEPT_S = (12 * 3600, 14 * 86400, 400 * 86400)
"""How long the samples of each step are kept before they are downsampled or, in the last step, deleted."""
PROCESSES_KEPT_S = (3 * 86400, 30 * 86400)
PROCESSES_COARSE_S = 900
MAX_PROCESSES = 200
MAX_MARKS = 1000
SPARE_PAGES = 16
"""A transaction can fail as "full" while the file is still up to this many pages below its limit."""
MAX_MOVES = 100_000
MAX_SERIES = 20_000
SAME_SERIES_S = 15.0
"""How much two reports of the beginning of one series of starts can differ. Two series are further apart."""
DROPPED_AT_ONCE = 0.1
"""The fraction of the recorded time span that is deleted, oldest first, when the file reaches its size limit."""


@contextmanager
def transaction(connection: sqlite3.Connection) -> Iterator[None]:
    """Run the block in one transaction, and roll it back on any exception."""
    connection.execute("BEGIN IMMEDIATE")
    try:
        yield
        connection.execute("COMMIT")
    except BaseException:
        if connection.in_transaction:
            connection.execute("ROLLBACK")
        raise


def add_samples(connection: sqlite3.Connection, t: int, rows: Sequence[Mapping[str, Any]]) -> None:
    """Record load and memory use, in per mille, of every node that is up. `rows` come from `cluster_figures`."""
    with transaction(connection):
        for row in rows:
            if not row["up"]:
                continue
            memory = round(1000 * row["used_bytes"] / row["total_bytes"]) if row["total_bytes"] else 0
            connection.execute(
                "INSERT OR REPLACE INTO samples(step, t, node, load, mem) VALUES(?, ?, ?, ?, ?)",
                (STEPS_S[0], t, row["node"], round(1000 * row["busy"]), memory),
            )
            facts = (row["address"], row["cpus"], row["speed"], row["total_bytes"])
            known = connection.execute(
                "SELECT address, cpus, speed, total_bytes FROM nodes WHERE node = ? ORDER BY t DESC LIMIT 1",
                (row["node"],),
            ).fetchone()
            if known != facts:
                connection.execute("INSERT OR REPLACE INTO nodes VALUES(?, ?, ?, ?, ?, ?)", (t, row["node"], *facts))


def add_processes(connection: sqlite3.Connection, node: int, t: int, rows: Iterable[Mapping[str, Any]]) -> None:
    """Record a snapshot of at most MAX_PROCESSES processes of a node: migrated ones first, then the busiest."""
    kept = sorted(rows, key=lambda row: (row["node"] == 0, -row["cpu_percent"], row["pid"]))[:MAX_PROCESSES]
    body = zlib.compress(json.dumps(kept, separators=(",", ":")).encode())
    connection.execute("INSERT OR REPLACE INTO processes VALUES(?, ?, ?)", (node, t, body))


def seen_moves(connection: sqlite3.Connection) -> dict[str, dict[str, Any]]:
    """Return each node's cursor of recorded migrations, in the form that the daemon's `moves` request expects."""
    rows = connection.execute("SELECT node, life, serial FROM seen")
    return {str(node): {"life": life, "serial": serial} for node, life, serial in rows}


def add_moves(connection: sqlite3.Connection, now: float, told: Mapping[str, Mapping[str, Any]]) -> None:
    """Record the migrations in an answer to `moves`, numbered consecutively, and advance the cursors.

    The cursors prevent duplicates. For a node without a cursor, only migrations of the last sampling interval are
    recorded.
    """
    known, rows = seen_moves(connection), []
    for node, news in told.items():
        for move in news["moves"]:
            if node in known or move["age_s"] <= STEPS_S[0]:
                facts = (int(node), *(int(move[name]) for name in ("pid", "from_node", "to_node")))
                at = round(now - move["age_s"], 3)
                rows.append((at, *facts, str(move["command"])[:80], float(move["frozen_ms"])))
    cursors = [(int(node), str(news["life"]), int(news["serial"])) for node, news in told.items()]
    with transaction(connection):
        connection.executemany("INSERT INTO moves VALUES(NULL, ?, ?, ?, ?, ?, ?, ?)", sorted(rows))
        connection.executemany("INSERT OR REPLACE INTO seen VALUES(?, ?, ?)", cursors)


def add_starts(connection: sqlite3.Connection, now: float, series: Iterable[NodeEvent]) -> None:
    """Record series of placed starts. One that has grown replaces its earlier record."""
    with transaction(connection):
        for one in series:
            last_t = round(now - one.age_s, 1)
            first_t = last_t - one.span_s
            known = connection.execute(
                "SELECT t, count FROM starts WHERE home = ? AND command = ? AND t BETWEEN ? AND ?",
                (one.home, one.command, first_t - SAME_SERIES_S, first_t + SAME_SERIES_S),
            ).fetchone()
            if known is None or known[1] < one.count:
                row = known[0] if known else first_t, last_t, one.home, one.command, one.count, one.hosts, one.target
                connection.execute("INSERT OR REPLACE INTO starts VALUES(?, ?, ?, ?, ?, ?, ?)", row)


def add_mark(connection: sqlite3.Connection, t: float, text: str) -> None:
    """Record a checkpoint, a labelled mark in the graphs."""
    with transaction(connection):
        connection.execute("INSERT OR REPLACE INTO marks VALUES(?, ?)", (t, as_utf8(text)[:80]))
        connection.execute(
            "DELETE FROM marks WHERE t NOT IN (SELECT t FROM marks ORDER BY t DESC LIMIT ?)", (MAX_MARKS,)
        )


def thin(connection: sqlite3.Connection, now: int) -> None:
    """Downsample old samples and process snapshots, and delete expired data."""
    with transaction(connection):
        for step, coarse, kept_s in zip(STEPS_S, STEPS_S[1:], KEPT_S, strict=False):
            before = (now - kept_s) // coarse * coarse
            connection.execute(
                "INSERT OR REPLACE INTO samples SELECT ?1, t / ?1 * ?1, node,"
                " round(avg(load)), min(coalesce(load_min, load)), max(coalesce(load_max, load)),"
                " round(avg(mem)), min(coalesce(mem_min, mem)), max(coalesce(mem_max, mem))"
                " FROM samples WHERE step = ?2 AND t < ?3 GROUP BY t / ?1, node",
                (coarse, step, before),
            )
            connection.execute("DELETE FROM samples WHERE step = ? AND t < ?", (step, before))
        connection.execute("DELETE FROM samples WHERE step = ? AND t < ?", (STEPS_S[-1], now - KEPT_S[-1]))
        fine_s, coarse_s = PROCESSES_KEPT_S
        connection.execute(
            "DELETE FROM processes WHERE t < ?1 AND (node, t) NOT IN"
            " (SELECT node, min(t) FROM processes WHERE t < ?1 GROUP BY node, t / ?2)",
            (now - fine_s, PROCESSES_COARSE_S),
        )
        connection.execute("DELETE FROM processes WHERE t < ?", (now - coarse_s,))
        connection.execute(
            "DELETE FROM moves WHERE number <= (SELECT max(number) FROM moves) - ?",
            (MAX_MOVES,),
        )
        connection.execute(
            "DELETE FROM starts WHERE t <= (SELECT t FROM starts ORDER BY t DESC LIMIT 1 OFFSET ?)", (MAX_SERIES,)
        )
    connection.execute("PRAGMA incremental_vacuum(2000)").fetchall()


def is_at_largest_size(connection: sqlite3.Connection) -> bool:
    """Whether the database has reached its size limit, or is within SPARE_PAGES of it."""
    pages = connection.execute("PRAGMA page_count").fetchone()[0]
    return bool(pages + SPARE_PAGES >= connection.execute("PRAGMA max_page_count").fetchone()[0])


def drop_oldest(connection: sqlite3.Connection) -> int:
    """Delete the oldest samples to make room in a full database. Returns the number of rows deleted."""
    dropped = 0
    for step in reversed(STEPS_S):
        first, last = connection.execute("SELECT min(t), max(t) FROM samples WHERE step = ?", (step,)).fetchone()
        if first is not None and last > first:
            before = first + max(1, int((last - first) * DROPPED_AT_ONCE))
            with transaction(connection):
                dropped += connection.execute("DELETE FROM samples WHERE step = ? AND t < ?", (step, before)).rowcount
                dropped += connection.execute("DELETE FROM processes WHERE t < ?", (before,)).rowcount
            return dropped
    return dropped


def save_and_begin_anew(connection: sqlite3.Connection, saved: Path) -> None:
    """Copy the history to the new file `saved`, then empty it. Nothing is deleted unless the copy is complete.

    Samples taken during the copy stay in the current history. Raises MosixError `history`.
    """
    saved.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    last = connection.execute("SELECT coalesce(max(t), 0) FROM samples").fetchone()[0]
    last_processes = connection.execute("SELECT coalesce(max(t), 0) FROM processes").fetchone()[0]
    last_move = connection.execute("SELECT coalesce(max(t), 0) FROM moves").fetchone()[0]
    last_mark = connection.execute("SELECT coalesce(max(t), 0) FROM marks").fetchone()[0]
    last_start = connection.execute("SELECT coalesce(max(last_t), 0) FROM starts").fetchone()[0]
    draft = saved.with_suffix(".part")
    try:
        draft.unlink(missing_ok=True)
        connection.execute("VACUUM INTO ?", (str(draft),))
        draft.chmod(0o600)
        os.link(draft, saved)  # unlike rename, link never replaces an existing file
    except (sqlite3.Error, OSError) as error:
        raise MosixError("history", f"The history could not be saved as {saved}: {error}; it goes on.") from None
    finally:
        draft.unlink(missing_ok=True)
    with transaction(connection):
        connection.execute("DELETE FROM samples WHERE t <= ?", (last,))
        connection.execute("DELETE FROM processes WHERE t <= ?", (last_processes,))
        connection.execute("DELETE FROM moves WHERE t <= ?", (last_move,))
        connection.execute("DELETE FROM marks WHERE t <= ?", (last_mark,))
        connection.execute("DELETE FROM starts WHERE last_t <= ?", (last_start,))
