"""The cause and the remedy of a failed move, by its error code. No I/O.

The error's own text stays in the daemon's log: it may quote CRIU, or name another user's files.
"""

from typing import Any, NamedTuple

import msgspec

from omprotocol.node_activity import NodeEvent


class FailureWords(NamedTuple):
    """Two sentences. `remedy` is empty for a refusal, which is no fault."""

    why: str
    remedy: str = ""


REFUSALS = {
    "unmovable": "It cannot move; its window says why.",
    "blocked": "That node takes no guests.",
    "full": "That node has as many guests as it takes.",
    "stopped": "openMosix is stopped on its home.",
    "busy": "It was being moved already.",
    "cancelled": "The move was called off.",
    "ended": "It ended meanwhile.",
    "no-such-process": "It ended meanwhile.",
    "at-home": "It was at home already.",
    "no-such-node": "There is no such node.",
    "node-down": "That node is down.",
    "incompatible": "The two nodes are not compatible.",
    "waiting": "It is waiting for its host.",
}
"""Moves that were rightly not made. The alert rules leave out the same codes."""

_DOCTOR = "The doctor tests the ports and moves a test process."
_LOG = "The log of the process's home has the details, under `move.failed`."
_UNREACHABLE = FailureWords("That node could not be reached.", _DOCTOR)
_BROKEN = FailureWords("A connection between the two nodes broke.", _DOCTOR)
_NOT_COPIED = FailureWords(
    "CRIU could not save or restore the process.", f"If every move fails, run the doctor. {_LOG}"
)
_FAULTS = {
    **dict.fromkeys(("peer-unreachable", "peer-timeout", "peer-lost", "no-response"), _UNREACHABLE),
    **dict.fromkeys(("link-lost", "pages-lost", "files-lost"), _BROKEN),
    **dict.fromkeys(("criu-failed", "dump-failed", "guest-failed", "restore-stalled"), _NOT_COPIED),
    **dict.fromkeys(("peer-stranger", "peer-refused"), FailureWords("That node refused the connection.", _DOCTOR)),
    "timeout": FailureWords("A step took too long.", "On slow or overloaded nodes, raise `[timeouts] scale`."),
    "no-port": FailureWords("That node has no free port for guests.", "Widen `first_port` to `last_port` there."),
    "freeze-failed": FailureWords("The process could not be frozen.", "It probably waits for a disk or a file server."),
    "shim-lost": FailureWords("A helper process ended.", _LOG),
}


def failure_words(cause: str) -> FailureWords:
    """The words for an error code, which may be one of a later release."""
    if cause in REFUSALS:
        return FailureWords(REFUSALS[cause])
    return _FAULTS.get(cause) or FailureWords(f"The error was “{cause}”.", _LOG)


def told_events(events: object) -> list[dict[str, Any]]:
    """The `events` of `node.details` for the pages: a failure has `why` and `remedy`. Empty if they are malformed."""
    try:
        known = msgspec.convert(events, list[NodeEvent])
    except msgspec.ValidationError:
        return []
    return [msgspec.structs.asdict(one) | (failure_words(one.cause)._asdict() if one.cause else {}) for one in known]
