"""`mosctl report`: adds up the counters of the nodes and prints them per user, per node and per cause of failure."""

import time
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from typing import Any

from moscmd.command import print_json, printable
from moscmd.mosctl.request import QUERY_S
from moscmd.table import aligned
from omprotocol.control import request
from omprotocol.errors import EXIT_OK
from omprotocol.process_rows import user_name

_CAUSES = {
    "unmovable": "something holds the process on its node (mosctl explain PID says what)",
    "blocked": "the destination took no guests",
    "full": "the destination had too many guests",
    "node-down": "the destination was down",
    "no-such-node": "there was no such node",
    "busy": "another move of the process was under way",
    "ended": "the process ended meanwhile",
    "no-such-process": "the process had ended",
    "member-ended": "a thread or child of the process ended during the move",
    "incompatible": "the destination cannot run this node's or this user's processes (mosctl doctor says why)",
    "cancelled": "the move was called off",
    "stopped": "openMosix was stopped on the home node",
    "link-lost": "the connection between the nodes broke",
    "waiting": "the host could not be reached",
    "criu-failed": "CRIU could not save or restore the process",
    "guest-failed": "the destination could not restore the process",
    "timeout": "a node did not answer in time",
    "no-criu": "CRIU is missing or does not work",
    "dump-failed": "CRIU could not save the process",
    "restore-failed": "CRIU could not restore the process",
}


def report(node: int, as_json: bool) -> int:
    """Print the report for the whole cluster, or only the counters kept by `node`. Raises MosixError."""
    totals = add_up(request("report", {"node": node}, timeout_s=6 * QUERY_S))
    if as_json:
        print_json("report", totals)
    else:
        print("\n".join(printable(line) for line in as_text(totals)))
    return EXIT_OK


def add_up(answer: Mapping[str, Any]) -> dict[str, Any]:
    """Sum up the daemon's answer to `report`. `rows` in the result has every combination of user, home and node."""
    rows = [row for counts in answer["nodes"].values() for row in counts["rows"]]
    by_user: defaultdict[int, list[Any]] = defaultdict(list)
    by_home: defaultdict[int, list[Any]] = defaultdict(list)
    by_host: defaultdict[int, list[Any]] = defaultdict(list)
    for row in rows:
        by_user[row["uid"]].append(row)
        by_home[row["home"]].append(row)
        if row["node"] != row["home"]:
            by_host[row["node"]].append(row)
    nodes = sorted({*map(int, answer["nodes"]), *by_home, *by_host} - {0})
    return {
        "since": min(counts["since"] for counts in answer["nodes"].values()),
        "total": _sum(rows),
        "users": [{"uid": uid, "user": _name(uid), **_sum(by_user[uid])} for uid in sorted(by_user)],
        "nodes": [{"node": node, "as_home": _sum(by_home[node]), "as_host": _sum(by_host[node])} for node in nodes],
        "rows": rows,
        "missing": answer["missing"],
    }


def as_text(totals: Mapping[str, Any]) -> list[str]:
    """Format the result of `add_up` as lines of text."""
    moves, failed, hours = _cells(totals["total"])
    since = time.strftime("%Y-%m-%d %H:%M", time.localtime(totals["since"]))
    lines = [f"Since {since}: {moves} moves, {failed} failed, {hours} CPU hours run away from home."]
    lines += _table(
        ("USER", "MOVES", "FAILED", "CPU HOURS AWAY"), [(user["user"], *_cells(user)) for user in totals["users"]]
    )
    lines += _table(
        ("NODE", "MOVES", "FAILED", "CPU HOURS AWAY", "GUESTS TAKEN", "NOT TAKEN", "CPU HOURS OF GUESTS"),
        [(str(node["node"]), *_cells(node["as_home"]), *_cells(node["as_host"])) for node in totals["nodes"]],
    )
    hosts = [
        (str(node["node"]), node["as_home"].get("placed"), node["as_host"].get("placed")) for node in totals["nodes"]
    ]
    lines += _table(
        ("NODE", "PROGRAMS STARTED AWAY", "STARTED FOR OTHERS"),
        [(node, str(away), str(here)) for node, away, here in hosts if away or here],
    )
    lines += _table(
        ("LOST NODE", "JOBS RECOVERED", "JOBS KILLED"),
        [
            (str(node["node"]), str(host["recovered"]), str(host["lost"]))
            for node in totals["nodes"]
            if (host := node["as_host"]).get("recovered") or host.get("lost")
        ],
    )
    lines += _table(
        ("USER", "HOME", "LOST NODE", "JOBS KILLED"),
        [
            (_name(row["uid"]), str(row["home"]), str(row["node"]), str(row["lost"]))
            for row in totals["rows"]
            if row.get("lost")
        ],
    )
    causes = Counter(totals["total"]["failures"]).most_common()
    if causes:
        lines += ["", "FAILED  CAUSE"]
        lines += [
            f"{count:6d}  {cause}: {_CAUSES.get(cause, 'see move.failed in the log of the home node')}"
            for cause, count in causes
        ]
    missing = sorted(totals["missing"].items(), key=lambda entry: int(entry[0]))
    if missing:
        lines += ["", *(f"The counts of node {node} are missing. {why}" for node, why in missing)]
    return lines


def _name(uid: int) -> str:
    return user_name(uid) if uid >= 0 else "(others)"


def _sum(rows: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    failures: Counter[str] = Counter()
    for row in rows:
        failures.update(row["failures"])
    cpu_s = round(sum(row["cpu_s"] for row in rows), 2)
    counts = {name: sum(row[name] for row in rows) for name in ("placed", "recovered", "lost")}
    return {"moves": sum(row["moves"] for row in rows), "failures": dict(failures), "cpu_s": cpu_s, **counts}


def _cells(counts: Mapping[str, Any]) -> tuple[str, str, str]:
    return str(counts["moves"]), str(sum(counts["failures"].values())), f"{counts['cpu_s'] / 3600:.4f}"


def _table(head: Sequence[str], rows: Sequence[Sequence[str]]) -> list[str]:
    return ["", *aligned([head, *rows], left={0})] if rows else []
