"""Queries on the history database: time series, checkpoints, migrations, process snapshots and exports.

Results for display are bounded in size: a long time range is returned at a coarser resolution.
"""

import csv
import io
import json
import math
import sqlite3
import zlib
from collections.abc import Iterator
from typing import Any

from omprotocol.errors import EXIT_NOT_FOUND, MosixError
from openmosixview.collector.writing import STEPS_S

MAX_POINTS = 720
"""Maximum points per line of a graph. More would not be visible."""
MAX_EVENTS = 2000
MAX_MOMENTS = 5000
MAX_BODY_BYTES = 4 << 20


def span(connection: sqlite3.Connection) -> tuple[int, int] | None:
    """Return the times of the first and last sample, or None if the history is empty."""
    rows = [
        connection.execute("SELECT min(t), max(t) FROM samples WHERE step = ?", (step,)).fetchone() for step in STEPS_S
    ]
    found = [row for row in rows if row[0] is not None]
    return (min(row[0] for row in found), max(row[1] for row in found)) if found else None


def shown_span(connection: sqlite3.Connection) -> tuple[int, int] | None:
    """Like `span`, but up to the last checkpoint or migration, which may have come after the last sample."""
    if (sampled := span(connection)) is None:
        return None
    last = (connection.execute(f"SELECT max(t) FROM {table}").fetchone()[0] or 0 for table in ("marks", "moves"))
    return sampled[0], max(sampled[1], *map(math.ceil, last))


def series(connection: sqlite3.Connection, start: int, end: int) -> dict[str, Any]:
    """Return each node's load and memory use within [start, end], in per mille and in at most MAX_POINTS steps.

    The result is {"step", "start", "end", "nodes": {number: {"load": [[t, avg, min, max], …], "mem": […]}}}. A load of
    1000 is one runnable process per processor.
    """
    any_sample = "SELECT 1 FROM samples WHERE step = ? AND t BETWEEN ? AND ? LIMIT 1"
    stored = (one for one in STEPS_S if connection.execute(any_sample, (one, start, end)).fetchone())
    step = max(stored, default=STEPS_S[0])  # with a finer step, a graph would take old samples for gaps
    while (end - start) / step > MAX_POINTS:
        step *= 2
    nodes: dict[int, dict[str, list[list[int]]]] = {}
    rows = connection.execute(
        "SELECT t / ?1 * ?1 AS slot, node, round(avg(load)), min(coalesce(load_min, load)),"
        " max(coalesce(load_max, load)), round(avg(mem)), min(coalesce(mem_min, mem)), max(coalesce(mem_max, mem))"
        " FROM samples WHERE step IN (10, 120, 900) AND t BETWEEN ?2 AND ?3 GROUP BY slot, node ORDER BY slot",
        (step, start, end),
    )
    for t, node, load, load_min, load_max, mem, mem_min, mem_max in rows:
        lines = nodes.setdefault(node, {"load": [], "mem": []})
        lines["load"].append([t, int(load), load_min, load_max])
        lines["mem"].append([t, int(mem), mem_min, mem_max])
    return {"step": step, "start": start, "end": end, "nodes": nodes}


def node_facts(connection: sqlite3.Connection) -> dict[int, dict[str, Any]]:
    """Return the last recorded address, CPU count, speed and memory size of every node."""
    rows = connection.execute("SELECT node, max(t), address, cpus, speed, total_bytes FROM nodes GROUP BY node")
    names = ("address", "cpus", "speed", "total_bytes")
    return {row[0]: dict(zip(names, row[2:], strict=True)) for row in rows}


def events(connection: sqlite3.Connection, start: int, end: int) -> dict[str, Any]:
    """Return the checkpoints and the latest MAX_EVENTS migrations within [start, end]."""
    marks = connection.execute("SELECT t, text FROM marks WHERE t BETWEEN ? AND ? ORDER BY t", (start, end))
    moves = connection.execute(
        "SELECT number, t, home, pid, from_node, to_node, command, frozen_ms FROM moves"
        " WHERE t BETWEEN ? AND ? ORDER BY number DESC LIMIT ?",
        (start, end, MAX_EVENTS),
    )
    names = ("number", "t", "home", "pid", "from", "to", "command", "frozen_ms")
    return {
        "marks": [{"t": t, "text": text} for t, text in marks],
        "moves": [dict(zip(names, move, strict=True)) for move in reversed(moves.fetchall())],
    }


def starts(connection: sqlite3.Connection, start: int, end: int) -> list[dict[str, Any]]:
    """Return the latest MAX_EVENTS series of placed starts that overlap [start, end]. `node`: of the last start."""
    names = ("t", "last_t", "home", "command", "count", "hosts", "node")
    rows = connection.execute(
        f"SELECT {', '.join(names)} FROM starts WHERE last_t >= ? AND t <= ? ORDER BY t DESC LIMIT ?",
        (start, end, MAX_EVENTS),
    )
    return [dict(zip(names, row, strict=True)) for row in reversed(rows.fetchall())]


def process_nodes(connection: sqlite3.Connection) -> list[int]:
    """Return the nodes that have at least one process snapshot."""
    return [row[0] for row in connection.execute("SELECT DISTINCT node FROM processes ORDER BY node")]


def moments(connection: sqlite3.Connection, node: int) -> list[int]:
    """Return the times of a node's latest MAX_MOMENTS process snapshots, oldest first."""
    rows = connection.execute("SELECT t FROM processes WHERE node = ? ORDER BY t DESC LIMIT ?", (node, MAX_MOMENTS))
    return [row[0] for row in reversed(rows.fetchall())]


def processes_at(connection: sqlite3.Connection, node: int, t: int) -> dict[str, Any]:
    """Return a node's last process snapshot at or before `t`. Raises MosixError `no-sample`."""
    row = connection.execute(
        "SELECT t, body FROM processes WHERE node = ? AND t <= ? ORDER BY t DESC LIMIT 1", (node, t)
    ).fetchone()
    if row is None:
        raise MosixError("no-sample", "No processes were recorded at that time.", EXIT_NOT_FOUND)
    unpacked = zlib.decompressobj().decompress(row[1], MAX_BODY_BYTES)
    try:
        rows = json.loads(unpacked)
    except ValueError:
        raise MosixError("no-sample", "What was recorded at that time is damaged.", EXIT_NOT_FOUND) from None
    return {"t": row[0], "rows": rows if isinstance(rows, list) else []}


def as_csv(connection: sqlite3.Connection, start: int, end: int) -> Iterator[str]:
    """All samples within [start, end] as lines of CSV with a header."""
    names = ("time_s", "step_s", "node", "load_percent", "load_min", "load_max", "mem_percent", "mem_min", "mem_max")
    yield _csv_line(names)
    for row in _exported(connection, start, end):
        yield _csv_line(row)


def as_json(connection: sqlite3.Connection, start: int, end: int) -> dict[str, Any]:
    """Return all samples within [start, end] as one JSON object, with nodes, checkpoints, migrations and starts."""
    names = ("t", "step_s", "node", "load", "load_min", "load_max", "mem", "mem_min", "mem_max")
    samples = [dict(zip(names, row, strict=True)) for row in _exported(connection, start, end)]
    facts = node_facts(connection)
    happened = events(connection, start, end) | {"starts": starts(connection, start, end)}
    return {"version": 1, "kind": "history", "nodes": facts, "samples": samples} | happened


def _exported(connection: sqlite3.Connection, start: int, end: int) -> Iterator[tuple[Any, ...]]:
    rows = connection.execute(
        "SELECT t, step, node, load, coalesce(load_min, load), coalesce(load_max, load), mem, coalesce(mem_min, mem),"
        " coalesce(mem_max, mem) FROM samples WHERE step IN (10, 120, 900) AND t BETWEEN ? AND ? ORDER BY t, node",
        (start, end),
    )
    for t, step, node, *values in rows:
        yield (t, step, node, *(value / 10 for value in values))


def _csv_line(values: tuple[Any, ...]) -> str:
    line = io.StringIO()
    csv.writer(line, lineterminator="\n").writerow(values)
    return line.getvalue()
