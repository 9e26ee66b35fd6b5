"""Formats the cluster's state as Prometheus metrics, in base units and without per-process labels. No I/O."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from typing import Any

_PER_NODE = (
    ("openmosix_node_up", "Whether the node answers.", lambda row: int(row["up"])),
    ("openmosix_node_load_ratio", "Runnable processes per processor.", lambda row: row["busy"]),
    ("openmosix_node_speed", "Speed of one processor; 15000 is openMosix's standard.", lambda row: row["speed"]),
    ("openmosix_node_processors", "Processors of the node.", lambda row: row["cpus"]),
    ("openmosix_node_memory_bytes", "Physical memory.", lambda row: row["total_bytes"]),
    ("openmosix_node_memory_used_bytes", "Memory that cannot be freed.", lambda row: row["used_bytes"]),
)
_SWITCH = "openmosix_node_switch"


def metrics_text(cluster: Mapping[str, Any], processes_away: int | None, guests: int | None) -> str:
    """Return the gauges for a cluster state from `Live.look`. Counts that are None are left out."""
    is_up = cluster["state"] == "ok"
    lines = _gauge("openmosix_daemon_up", "Whether the daemon of this machine answers.", [("", int(is_up))])
    if not is_up:
        return "".join(lines)
    for name, help_text, value in _PER_NODE:
        rows = [row for row in cluster["nodes"] if row["up"] or name == "openmosix_node_up"]
        lines += _gauge(name, help_text, [(_labels(row), value(row)) for row in rows])
    switches = [
        (_labels(row, flag), int(flag in row["flags"]))
        for row in cluster["nodes"]
        if row["up"]
        for flag in ("stay", "lstay", "block", "quiet", "nomfs")
    ]
    lines += _gauge(_SWITCH, "Switches of the node.", switches)
    efficiency = cluster["all"]["efficiency"] / 100
    lines += _gauge("openmosix_balance_ratio", "Load-balancing efficiency, 1 is best.", [("", efficiency)])
    if processes_away is not None:
        lines += _gauge("openmosix_processes_away", "Processes of this node elsewhere.", [("", processes_away)])
    if guests is not None:
        lines += _gauge("openmosix_guests", "Guests on this node.", [("", guests)])
    return "".join(lines)


def counters_text(rows: Sequence[Mapping[str, Any]], user_names: Mapping[int, str]) -> str:
    """Return the counters for the rows of the daemon's `report`, labelled by user, home, and destination or host."""
    moves: Counter[str] = Counter()
    failures: Counter[str] = Counter()
    cpu_s: defaultdict[str, float] = defaultdict(float)
    for row in rows:
        labels = f'user="{_escaped(user_names[row["uid"]])}",home="{row["home"]}",node="{row["node"]}"'
        if row["moves"]:
            moves[f"{{{labels}}}"] += row["moves"]
        if row["cpu_s"]:
            cpu_s[f"{{{labels}}}"] += round(row["cpu_s"], 3)
        for cause, count in row["failures"].items():
            failures[f'{{{labels},cause="{_escaped(cause)}"}}'] += count
    families: tuple[tuple[str, str, Mapping[str, float]], ...] = (
        ("openmosix_moves_total", "Moves of processes from a home to a node.", moves),
        ("openmosix_move_failures_total", "Moves that failed, by cause.", failures),
        ("openmosix_away_cpu_seconds_total", "CPU time that processes from a home have used on a node.", cpu_s),
    )
    return "".join(
        line
        for name, help_text, values in families
        for line in _family(name, "counter", help_text, sorted(values.items()))
    )


def _escaped(label: str) -> str:
    return label.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")


def _gauge(name: str, help_text: str, samples: Sequence[tuple[str, float]]) -> list[str]:
    return _family(name, "gauge", help_text, samples)


def _family(name: str, kind: str, help_text: str, samples: Sequence[tuple[str, float]]) -> list[str]:
    head = [f"# HELP {name} {help_text}\n", f"# TYPE {name} {kind}\n"]
    return head + [f"{name}{labels} {value}\n" for labels, value in samples]


def _labels(row: Mapping[str, Any], switch: str = "") -> str:
    address = "".join(c for c in row["address"] if c.isalnum() or c in ".:-")
    extra = f',switch="{switch}"' if switch else ""
    return f'{{node="{row["node"]}",address="{address}"{extra}}}'
