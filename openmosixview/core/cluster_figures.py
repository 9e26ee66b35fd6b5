"""Computes the values in the main table from the daemon's `node.table`.

Defines the formulas for "overall load", "used memory" and "load-balancing efficiency". The original never documented
them; the help page explains ours. No I/O. Rows come from other nodes, so each field is validated.
"""

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from omprotocol.node_activity import NodeActivity

LOAD_PER_PROCESS = 100
"""A load of 100 is one runnable process on one processor of the yardstick's speed."""
FLAG_BITS = (("stay", 4), ("lstay", 8), ("block", 16), ("quiet", 32), ("nomfs", 64))
STOPPED = 128
"""Flags in a node's status word, with the bit values of openMosix."""
MAX_SPEED = 65535


def cluster_figures(table: Mapping[str, Any], states: Mapping[int, str] | None = None) -> dict[str, Any]:
    """Return one row per node and a row of totals. `states` maps node numbers to membership states.

    Memory is in bytes, `*_percent` is relative to the node's capacity (0-100), and `load` is in openMosix units.
    """
    yardstick = _number(table.get("yardstick"), 1) or 1
    raw_rows = table.get("nodes")
    plain = [row for row in raw_rows if isinstance(row, Mapping)] if isinstance(raw_rows, list) else []
    rows = [node_figures(row, yardstick, (states or {}).get(_number(row.get("node")), "")) for row in plain]
    rows.sort(key=lambda row: row["node"])
    return {
        "own_node": _number(table.get("node")),
        "yardstick": yardstick,
        "nodes": rows,
        "all": all_nodes(rows),
    }


def node_figures(row: Mapping[str, Any], yardstick: int, state: str = "") -> dict[str, Any]:
    """Return the row of one node. Missing values, as for a node that does not answer, are 0."""
    is_up = row.get("up") is True
    speed, cpus, load = (_number(row.get(name)) for name in ("speed", "cpus", "load"))
    total, free = _number(row.get("tmem")), _number(row.get("mem"))
    status = _number(row.get("status"))
    return {
        "node": _number(row.get("node")),
        "address": str(row.get("address", ""))[:64],
        "up": is_up,
        "state": state or ("alive" if is_up else "down"),
        "stopped": is_up and bool(status & STOPPED),
        "flags": [name for name, bit in FLAG_BITS if status & bit] if is_up and not status & STOPPED else [],
        "speed": speed,
        "cpus": cpus,
        "load": load,
        "busy": round(runnable_per_cpu(load, speed, yardstick), 4) if is_up else 0.0,
        "load_percent": round(min(100.0, 100.0 * runnable_per_cpu(load, speed, yardstick))) if is_up else 0,
        "total_bytes": total,
        "used_bytes": max(0, total - free),
        "used_percent": round(100.0 * max(0, total - free) / total) if total else 0,
    }


def with_details(figures: Mapping[str, Any], details: Mapping[str, Any]) -> dict[str, Any]:
    """`figures` with names, problems, counts and states from the daemon's `node.details`. An unknown count is None."""
    by_node = _by_node(details)
    rows = [row | _node_details(by_node.get(row["node"], {}), row["up"]) for row in figures["nodes"]]
    totals = {name: _total([row[name] for row in rows]) for name in ("guests", "away")}
    sums = {name: sum(row[name] for row in rows) for name in ("starts_per_s", "recoverable")}
    sums["unrecoverable"] = sum(count for row in rows for count in row["unrecoverable"].values())
    return {**figures, "nodes": rows, "all": figures["all"] | totals | sums}


def recent_loads(details: Mapping[str, Any]) -> dict[int, list[int]]:
    """By node, its recent loads from the daemon's `node.details`. A node that has told none is left out."""
    activities = ((node, _activity(row)) for node, row in _by_node(details).items())
    return {node: activity.loads for node, activity in activities if activity is not None}


def _by_node(details: Mapping[str, Any]) -> dict[int, Mapping[str, Any]]:
    listed = details.get("nodes")
    plain = [row for row in listed if isinstance(row, Mapping)] if isinstance(listed, list) else []
    return {_number(row.get("node")): row for row in plain}


def _activity(details: Mapping[str, Any]) -> NodeActivity | None:
    try:
        return msgspec.convert(details.get("activity"), NodeActivity)
    except msgspec.ValidationError:
        return None


def _texts(value: object) -> list[str]:
    return [str(one)[:500] for one in value] if isinstance(value, list) else []


def _node_details(details: Mapping[str, Any], is_up: bool) -> dict[str, Any]:
    counts = {name: _number(details.get(name), -1) for name in ("guests", "away")}
    activity = _activity(details) if is_up else None
    state = msgspec.to_builtins(activity or NodeActivity())
    del state["loads"]
    return {
        **state,
        "has_activity": activity is not None,
        **{name: str(details.get(name) or "")[:64] for name in ("name", "version")},
        **{name: _texts(details.get(name)) if is_up else [] for name in ("problems", "refused_users")},
        **{name: count if is_up and count >= 0 else None for name, count in counts.items()},
    }


def _total(counts: Sequence[int | None]) -> int | None:
    known = [count for count in counts if count is not None]
    return sum(known) if known else None


def all_nodes(rows: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    """Return the totals over all nodes that are up."""
    up = [row for row in rows if row["up"]]
    cpus = sum(row["cpus"] for row in up)
    total, used = sum(row["total_bytes"] for row in up), sum(row["used_bytes"] for row in up)
    busy = sum(row["cpus"] * min(1.0, row["busy"]) for row in up)
    return {
        "efficiency": efficiency([(row["cpus"], row["busy"]) for row in up]),
        "load_percent": round(100.0 * busy / cpus) if cpus else 0,
        "used_percent": round(100.0 * used / total) if total else 0,
        "total_bytes": total,
        "used_bytes": used,
        "cpus": cpus,
        "up": len(up),
        "nodes": len(rows),
    }


def efficiency(nodes: Sequence[tuple[int, float]]) -> int:
    """Return how well the work is spread, in percent. `nodes` holds (processors, runnable processes per processor).

    Work counts as misplaced if it waits for a processor on a node whose load is above the cluster's average. 100 means
    that no work is misplaced, 0 that all is. An idle cluster scores 100.
    """
    cpus = sum(count for count, _ in nodes)
    work = sum(count * max(0.0, busy) for count, busy in nodes)
    if cpus == 0 or work <= 0.0:
        return 100
    fair = max(1.0, work / cpus)
    misplaced = sum(count * max(0.0, busy - fair) for count, busy in nodes)
    return round(100.0 * (1.0 - misplaced / work))


def runnable_per_cpu(load: int, speed: int, yardstick: int) -> float:
    """Convert a load, which is normalised to the yardstick speed, back to runnable processes per processor."""
    return load * speed / (LOAD_PER_PROCESS * max(1, yardstick))


def _number(value: object, default: int = 0) -> int:
    if isinstance(value, bool) or not isinstance(value, int | float):
        return default
    return int(value) if 0 <= value < 2**63 else default
