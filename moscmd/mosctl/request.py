"""Helpers for the requests that `mosctl` sends to the daemon: timeouts, argument checks and progress display.

All information comes through the control socket. The daemon's files are never read.
"""

import sys
from collections.abc import Callable
from typing import Any

from omprotocol.control import request
from omprotocol.errors import EXIT_USAGE, MosixError
from omprotocol.timeouts import scaled

QUERY_S = scaled(10.0)
EVACUATION_S = 3600.0
"""Timeout between progress messages while a node is evacuated. One large process can take long to move."""


def admin_request(
    verb: str, node: int, on_progress: Callable[[dict[str, Any]], None] | None = None, **args: Any
) -> dict[str, Any]:
    """Send an `admin.*` request for `node` (0: this node). Raises MosixError."""
    waits = verb in ("admin.expel", "admin.bring", "admin.drain", "admin.stop")
    return request(verb, args | {"node": node}, on_progress, EVACUATION_S if waits else 2 * QUERY_S)


def set_value(node: int, name: str, value: int) -> dict[str, Any]:
    """Change a numeric setting. Raises MosixError, with the original mosctl's message if it is out of range."""
    try:
        return admin_request("admin.set", node, name=name, value=value)
    except MosixError as error:
        if error.code != "improper-value":
            raise
        raise MosixError(error.code, f"Error: Improper value: {error.message}", error.exit_status) from None


def facts_of(node: int) -> dict[str, Any]:
    """Ask a node for its load, speed, memory and status. Raises MosixError."""
    return request("node.facts", {"node": node}, timeout_s=QUERY_S)


def ask_problems(*, for_caller: bool = False) -> dict[str, Any]:
    """The result of `node.problems`; a daemon without that verb has none. Raises MosixError.

    `for_caller`: include what concerns only the caller's processes, which takes a request to each node.
    """
    return request("node.problems", {"for_caller": for_caller}, timeout_s=QUERY_S)


def problems_of_nodes() -> dict[int, str]:
    """Return, by node number, why a node cannot take guests from this one. Key 0 is this node. Raises MosixError."""
    answer = ask_problems()
    problems = {int(node): "; ".join(why) for node, why in answer["problems"].items()}
    return problems | {0: problems[answer["node"]]} if answer["node"] in problems else problems


def whole_number(text: str, what: str) -> int:
    """Parse a non-negative integer argument. The daemon checks its range. Raises MosixError."""
    if not text.isascii() or not text.isdecimal() or len(text) > 10:
        raise MosixError("improper-value", f"Error: Improper value '{text[:40]}' for {what}", EXIT_USAGE)
    return int(text)


def show_progress(body: dict[str, Any]) -> None:
    """Show how many processes have moved so far, if standard error is a terminal."""
    if not sys.stderr.isatty():
        return
    done, total = body.get("done"), body.get("total")
    if isinstance(done, int) and isinstance(total, int):
        sys.stderr.write(f"\r{done} of {total}\x1b[K" + ("\r\x1b[K" if done >= total else ""))
        sys.stderr.flush()
