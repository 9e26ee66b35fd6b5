"""`mosctl leave`, and the question that it and `mosctl join` ask before this machine leaves other members."""

import sys
from typing import Any

from moscmd.command import print_json, printable
from moscmd.mosctl.question import agrees, is_on_terminal
from moscmd.mosctl.request import admin_request, show_progress
from moscmd.mosctl.restarted_daemon import await_restart
from moscmd.setpe_daemon import STARTING_S
from omprotocol.control import request
from omprotocol.errors import EXIT_OK, EXIT_REFUSED, MosixError
from omprotocol.node_lists import listed_nodes


def leave(as_json: bool) -> int:
    """Empty this node, and make it a cluster of its own.  Raises MosixError."""
    try:
        answer = request("cluster.leave", {"keep_members": True})
    except MosixError as error:
        if error.code != "has-members":
            raise
        if not as_json and is_on_terminal():
            require_consent(error.message)
        answer = _empty_and_leave(as_json)
    if as_json:
        print_json("leave", answer)
    elif answer["left"]:
        print(what_was_left(answer))
        print(f"Those nodes trust that key until you run 'mosctl remove {answer['node']}' on one of them.")
    else:
        print("This machine is a cluster of its own already.")
    return EXIT_OK


def require_consent(warning: str) -> None:
    """Show the daemon's warning, and raise MosixError unless the user at the terminal agrees to leave."""
    print(printable(warning), file=sys.stderr)
    if not agrees("Leave that cluster?"):
        raise MosixError("not-confirmed", "This machine stays in its cluster. Nothing changed.", EXIT_REFUSED)


def what_was_left(answer: dict[str, Any]) -> str:
    """A sentence about the fields `left` and `old_key` of `cluster.join` or `cluster.leave`."""
    names = listed_nodes((one["node"], one["name"] or one["address"]) for one in answer["left"])
    return printable(f"This machine has left its cluster with {names}. The old key is kept as {answer['old_key']}.")


def _empty_and_leave(as_json: bool) -> dict[str, Any]:
    was_stopped = admin_request("admin.get", 0)["settings"]["stopped"]
    try:
        admin_request("admin.stop", 0, on_progress=None if as_json else show_progress)
        answer = request("cluster.leave", {"keep_members": False}, timeout_s=STARTING_S)
        if answer["left"]:
            await_restart(answer["boot_id"])
    finally:
        if not was_stopped:
            admin_request("admin.set", 0, name="stopped", value=0)
    return answer
