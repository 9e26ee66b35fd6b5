"""`mosctl nodes`: a table of the nodes, with the name, state, load, free memory and guests of each."""

from __future__ import annotations

from typing import Any

from moscmd.command import print_json, printable
from moscmd.mosctl.queries import FLAGS
from moscmd.mosctl.request import QUERY_S, ask_problems
from moscmd.table import aligned
from omprotocol.control import request
from omprotocol.errors import EXIT_OK

_HEAD = ("NODE", "NAME", "ADDRESS", "STATE", "CPUS", "LOAD", "FREE", "GUESTS")
_TEXT_COLUMNS = tuple(map(_HEAD.index, ("NAME", "ADDRESS", "STATE")))


def nodes(as_json: bool) -> int:
    """Print the table, and below it why a node takes none of the caller's jobs.  Raises MosixError."""
    table = request("node.table", {"heard": True}, timeout_s=QUERY_S)
    details = {row["node"]: row for row in request("node.details", timeout_s=QUERY_S)["nodes"]}
    problems = ask_problems(for_caller=True)["problems"]
    rows = [_row(row, details.get(row["node"], {}), problems.get(str(row["node"]), [])) for row in table["nodes"]]
    if as_json:
        print_json("nodes", {"node": table["node"], "nodes": rows})
        return EXIT_OK
    print(*aligned([_HEAD, *map(_cells, rows)], _TEXT_COLUMNS), sep="\n")
    for row in rows:
        for why in row["problems"]:
            print(printable(f"Node {row['node']} takes none of your jobs: {why.rstrip('.')}."))
    return EXIT_OK


def _row(facts: dict[str, Any], details: dict[str, Any], problems: list[str]) -> dict[str, Any]:
    activity = details.get("activity") or {}
    flags = [flag for flag, bit in FLAGS if facts["status"] & bit]
    flags += [flag for flag, field in (("drain", "drained"), ("lent", "lent")) if activity.get(field)]
    return {
        "node": facts["node"],
        "name": details.get("name", ""),
        "address": facts["address"],
        "up": facts["up"],
        "flags": flags,
        "owner_active": activity.get("owner_active", False),
        "cpus": facts.get("cpus"),
        "load": facts.get("load"),
        "free_bytes": facts.get("mem"),
        "guests": details.get("guests"),
        "problems": problems,
    }


def _cells(row: dict[str, Any]) -> tuple[str, ...]:
    state = ["up" if row["up"] else "down", *row["flags"]]
    state += ["in-use"] * row["owner_active"] + ["unusable"] * bool(row["problems"])
    free = None if row["free_bytes"] is None else f"{row['free_bytes'] / 2**30:.1f} GiB"
    cells = (
        row["node"],
        row["name"] or None,
        row["address"],
        ",".join(state),
        row["cpus"],
        row["load"],
        free,
        row["guests"],
    )
    return tuple("-" if cell is None else printable(str(cell)) for cell in cells)
