"""`mosctl remove`: shuts machines out of the cluster.  The daemons change the key (`omdiscd/joining/removing.py`)."""

import os
import sys
import time
from typing import Any, TextIO

from moscmd.command import print_json, printable
from moscmd.mosctl.restarted_daemon import restarted_status
from omprotocol.control import request
from omprotocol.errors import EXIT_OK, EXIT_TIMEOUT, MosixError
from omprotocol.timeouts import scaled

_SPREADING_S = scaled(30.0)
_LOOK_S = 0.1


def remove(names: list[str], as_json: bool) -> int:
    """Returns EXIT_TIMEOUT if a node that was up has not taken the new key in time.  Raises MosixError.

    The processes that it cuts off are named on standard error, before that happens.
    """
    answer = request("cluster.remove", {"nodes": names}, lambda affected: _print_processes(affected, sys.stderr))
    awaited = {one["node"] for one in answer["remaining"] if one["is_up"]}
    changed = _wait_for_members(awaited, answer["boot_id"])
    remaining = [one | {"has_key": one["is_up"] and one["node"] in changed} for one in answer["remaining"]]
    if as_json:
        print_json("remove", answer | {"remaining": remaining})
    else:
        for one in answer["removed"]:
            print(f"{_described(one)}: shut out")
        for one in remaining:
            state = "has the new key" if one["has_key"] else "gets the new key when it is heard again"
            print(f"{_described(one)}: {state}")
        if remaining:
            print("If one of these is not your machine, remove it too.")
        if not os.path.sameopenfile(1, 2):  # a saved output is complete, and a terminal does not show them twice
            _print_processes(answer, sys.stdout)
    return EXIT_OK if awaited <= changed else EXIT_TIMEOUT


def _print_processes(affected: dict[str, Any], stream: TextIO) -> None:
    for one in affected.get("processes", ()):  # a daemon before release 0.3 lists none
        fate = f"is killed: {one['why']}" if one["is_killed"] else "is recovered at home, or killed if that fails"
        process = f"process {one['pid']} of node {one['home']} ({one['user']}, {one['command']})"
        print(printable(f"{process} on node {one['node']} {fate}"), file=stream)
    for node in affected.get("unlisted", ()):
        print(f"Node {node} has not listed all its processes; see 'mosctl report' for losses there.", file=stream)
    stream.flush()


def _described(one: dict[str, Any]) -> str:
    since = time.strftime("%Y-%m-%d %H:%M", time.localtime(one["since"]))
    return (
        f"node {one['node']} ({one['name']}, {one['address']}; ID {one['node_id'][:16] or 'none'}, known since {since})"
    )


def _wait_for_members(awaited: set[int], old_boot_id: str) -> set[int]:
    """The nodes that the restarted daemon sees as up, once those are among them or the time is over."""
    deadline, up = time.monotonic() + _SPREADING_S, None
    while time.monotonic() < deadline and (up is None or not awaited <= up):
        time.sleep(_LOOK_S)
        if (status := restarted_status(old_boot_id)) is not None:
            up = {one["node"] for one in status["members"] if one["is_up"]}
    if up is None:
        raise MosixError("not-started", "The new cluster key is installed, but omdiscd did not restart: see its log.")
    return up
