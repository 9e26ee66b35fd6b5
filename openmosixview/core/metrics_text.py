"""Formats the cluster's state as Prometheus metrics, in base units and without per-process labels. No I/O."""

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
_PER_ACTIVE_NODE = (
    ("openmosix_node_drained", "Whether the node is drained.", lambda row: int(row["drained"])),
    ("openmosix_node_lent", "Whether the node is a lent workstation.", lambda row: int(row["lent"])),
    ("openmosix_node_owner_active", "Whether a lent node is in use.", lambda row: int(row["owner_active"])),
    ("openmosix_node_guests", "Guests on the node.", lambda row: row["guests"]),
    ("openmosix_node_processes_away", "Processes of the node elsewhere.", lambda row: row["away"]),
    (
        "openmosix_node_waiting_jobs",
        "Jobs of the node that are frozen because their host cannot be reached.",
        lambda row: sum(jobs["count"] for jobs in row["waiting"]),
    ),
    (
        "openmosix_node_waiting_kept_seconds",
        "Time until the first waiting job of the node is killed.",
        lambda row: min(
            (jobs["kept_for_s"] for jobs in row["waiting"] if jobs["kept_for_s"] is not None), default=None
        ),
    ),
    (
        "openmosix_node_recoverable_jobs",
        "Jobs of the node that would survive the loss of their host.",
        lambda row: row["recoverable"],
    ),
    (
        "openmosix_node_recovery_repeat_seconds",
        "The most work that one of the node's recoverable jobs would repeat.",
        lambda row: row["repeat_s"],
    ),
)
"""What only a node that has told its activity has. A value of None is left out."""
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
    for name, help_text, optional in _PER_ACTIVE_NODE:
        values = [(_labels(row), optional(row)) for row in cluster["nodes"] if row.get("has_activity")]
        lines += _gauge(name, help_text, [(labels, value) for labels, value in values if value is not None])
    unrecoverable = [
        (_labels(row, why=why), count)
        for row in cluster["nodes"]
        for why, count in row.get("unrecoverable", {}).items()
    ]
    lines += _gauge("openmosix_node_unrecoverable_jobs", "Jobs that would be lost with their host.", unrecoverable)
    unable = [
        (_labels(row), int(bool(row.get("problems") or row.get("refused_users"))))
        for row in cluster["nodes"]
        if row["up"]
    ]
    lines += _gauge("openmosix_node_unable", "Whether the node cannot take this node's jobs, or a user's.", unable)
    switches = [
        (_labels(row, switch=flag), int(flag in row["flags"]))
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
    """Return the counters for the rows of the daemon's `report`, labelled by home, and destination or host.

    Only the users in `user_names` get a label too.  The others are added up.
    """
    moves: Counter[str] = Counter()
    placed: Counter[str] = Counter()
    failures: Counter[str] = Counter()
    cpu_s: defaultdict[str, float] = defaultdict(float)
    recovered: Counter[str] = Counter()
    lost: Counter[str] = Counter()
    for row in rows:
        # These exist from zero on, or an alert could not see the first loss.
        recovered[f'{{home="{row["home"]}"}}'] += row.get("recovered", 0)
        lost[f'{{home="{row["home"]}"}}'] += row.get("lost", 0)
        user = f'user="{_escaped(user_names[row["uid"]])}",' if row["uid"] in user_names else ""
        labels = f'{user}home="{row["home"]}",node="{row["node"]}"'
        if row["moves"]:
            moves[f"{{{labels}}}"] += row["moves"]
        if row.get("placed"):
            placed[f"{{{labels}}}"] += row["placed"]
        if row["cpu_s"]:
            cpu_s[f"{{{labels}}}"] += round(row["cpu_s"], 3)
        for cause, count in row["failures"].items():
            failures[f'{{{labels},cause="{_escaped(cause)}"}}'] += count
    families: tuple[tuple[str, str, Mapping[str, float]], ...] = (
        ("openmosix_moves_total", "Moves of processes from a home to a node.", moves),
        ("openmosix_placed_total", "Programs from a home that were started on a node.", placed),
        ("openmosix_move_failures_total", "Moves that failed, by cause.", failures),
        ("openmosix_away_cpu_seconds_total", "CPU time that processes from a home have used on a node.", cpu_s),
        ("openmosix_jobs_recovered_total", "Jobs that went on at home after the loss of their host.", recovered),
        ("openmosix_jobs_lost_total", "Jobs that were killed by the loss of their host.", lost),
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


def _labels(row: Mapping[str, Any], **more: str) -> str:
    address = "".join(c for c in row["address"] if c.isalnum() or c in ".:-")
    extra = "".join(f',{name}="{_escaped(value)}"' for name, value in more.items())
    return f'{{node="{row["node"]}",address="{address}"{extra}}}'
