"""`mosctl nodes`: a table of the nodes, with the name, state, load, free memory and guests of each."""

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
    status = request("status", timeout_s=QUERY_S)
    other_keys = status.get("other_keys", [])
    # A daemon also signs off when it is only stopped.  After `mosctl leave` it comes back with another key.
    left = {one["node"] for one in status["members"] if one["state"] == "left" and one["address"] in other_keys}
    rows = [row | {"left": row["node"] in left} for row in rows]
    members = {row["address"] for row in rows if row["up"] or row["left"]}
    other_keys = [address for address in other_keys if address not in members]
    if as_json:
        print_json("nodes", {"node": table["node"], "nodes": rows, "other_keys": other_keys})
        return EXIT_OK
    print(*aligned([_HEAD, *map(_cells, rows)], _TEXT_COLUMNS), sep="\n")
    for row in rows:
        for why in row["problems"]:
            print(printable(f"Node {row['node']} takes none of your jobs: {why.rstrip('.')}."))
    for node in sorted(left):
        print(f"Node {node} has left the cluster. 'mosctl remove {node}' takes it off this list, and changes the key.")
    if other_keys:
        machines = "1 machine has" if len(other_keys) == 1 else f"{len(other_keys)} machines have"
        print(f"{machines} another cluster key ({', '.join(other_keys)}); see 'mosctl invite --help'.")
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
    state = ["up" if row["up"] else "left" if row["left"] else "down", *row["flags"]]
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
