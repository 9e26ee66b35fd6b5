"""Keeps the PIDs of a client in another PID namespace from being taken for those of this node.

They are refused, not translated: no process in such a namespace can move, so its client would gain nothing.  A job that
is away needs no exception, because a command that it starts brings it home first (`omprotocol.at_home`).
"""

from collections.abc import Mapping
from typing import Any

from migrated.linux.procfs import status_field
from omprotocol.errors import EXIT_REFUSED, OTHER_PID_NAMESPACE, MosixError


def is_nested(task: int) -> bool:
    """Whether a process or thread is in a PID namespace below the daemon's.  True if it has ended: it may have been.

    The kernel gives 0 for a client outside the daemon's namespace, which is not nested.
    """
    try:
        return task != 0 and len(status_field(task, "NSpid").split()) > 1
    except OSError:
        return True


def uses_pids(verb: str, args: Mapping[str, Any]) -> bool:
    """Whether a request names a process of this node, or its client will look up its own processes in the answer."""
    return "pid" in args or verb == "process.list"


def other_pid_namespace() -> MosixError:
    """The error for such a request."""
    message = (
        "This command runs in another PID namespace than the openMosix daemon, as in a container or a sandbox. "
        "Processes there cannot move, and their PIDs mean others to the daemon."
    )
    return MosixError(OTHER_PID_NAMESPACE, message, EXIT_REFUSED)
