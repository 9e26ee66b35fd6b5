"""The step of `mosctl join` that asks whether equal accounts on all nodes are the same people, and declares that."""

import sys
import time
from typing import Any, Final

from moscmd.command import printable
from moscmd.mosctl.question import agrees, is_on_terminal
from moscmd.setpe_daemon import STARTING_S
from omprotocol.control import request
from omprotocol.errors import EXIT_NO_DAEMON, MosixError

_QUESTION: Final = (
    "Are accounts with the same name and uid the same person on all nodes, "
    "so that each may use the other's files and processes?"
)
_SETTING: Final = "[accounts] same_people"
_LOOK_S: Final = 0.2


def offer_same_people(*, is_wanted: bool, as_json: bool) -> list[int]:
    """Declare it if `is_wanted`, or the user at a terminal says so.  Returns the nodes on which that has worked.

    Raises MosixError.
    """
    out = sys.stderr if as_json else sys.stdout
    if not (is_wanted or (not as_json and is_on_terminal() and agrees(_QUESTION))):
        print(f"No accounts were declared the same people. To do that later, set {_SETTING} on each node.", file=out)
        return []
    nodes = _declare()
    if done := sorted(node for node, one in nodes.items() if one["is_in_force"]):
        print(f"{_SETTING} is true on node {', '.join(map(str, done))}. Set it on any node that is off now.", file=out)
    for node in sorted(nodes.keys() - done):
        why = printable(nodes[node]["obstacle"]) or "it has not confirmed it in time"
        print(f"{_SETTING} is not true on node {node}: {why}.", file=out)
    return done


def _declare() -> dict[int, dict[str, Any]]:
    """The last word of each node.  Asks until all are settled, since the daemons restart meanwhile."""
    deadline = time.monotonic() + STARTING_S
    nodes: dict[int, dict[str, Any]] = {}
    while True:
        is_last = time.monotonic() > deadline
        try:
            answer = request("cluster.same_people", {"declare": True}, timeout_s=STARTING_S)
            nodes |= {one["node"]: one for one in answer["nodes"]}
        except MosixError as error:
            if is_last or (error.exit_status != EXIT_NO_DAEMON and error.code != "bad-answer"):
                raise
        if is_last or (nodes and all(one["is_in_force"] or one["obstacle"] for one in nodes.values())):
            return nodes
        time.sleep(_LOOK_S)
