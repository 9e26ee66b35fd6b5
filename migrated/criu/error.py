"""CRIU's failures: the error type, and the reading of a CRIU log.

The log's error lines are always kept, because only they tell a user why a process cannot move.

Some obstacles are known only from these lines: a blocked and pending SIGTRAP, a timer on the CPU clock of a thread that
has exited, and a process that cannot map another 100 kB or so.
"""

import errno as errno_names
import os
import re

from migrated.core.reasons.staying import Why
from omprotocol.errors import EXIT_FAILED, MosixError
from omprotocol.reason import NO_REASON, Reason

LOG_TAIL_LINES = 12
_LOG_TAIL_BYTES = 256 * 1024


WANTS_TERMINAL = Why.WANTS_TERMINAL()
_SIGNALED = ("task interruption", "si_code=", "is in unexpected state", "Individually stopped")
_TRANSIENT = ("Dangling connection", "in-flight socket", "with specified index", *_SIGNALED)
"""Parts of the log's lines that mark a failure as transient.

CRIU cannot dump the state that the process was in just then, another process took a terminal number first, or a
SIGSTOP or SIGCONT arrived at that moment.
"""


class CriuError(MosixError):
    """A failed CRIU call: `function`, its return value, CRIU's errno (0 if none) and the log's error lines."""

    def __init__(self, function: str, ret: int, number: int, log_tail: list[str], message: str) -> None:
        super().__init__("criu-failed", message, EXIT_FAILED)
        self.function = function
        self.ret = ret
        self.errno = number
        self.log_tail = log_tail


def failure(what: str, function: str, ret: int, number: int, log_tail: list[str]) -> CriuError:
    """Build the CriuError for a failed action `what`, such as "dump process 7".

    The reason comes from the log or, failing that, from the errno `number`.
    """
    if log_tail:
        reason = plain_reason(log_tail)
    elif number:
        reason = Why.CRIU_ERROR(line=os.strerror(number))
    else:
        reason = Why.CRIU_ERROR(line=f"{function} returned {errno_names.errorcode.get(-ret, str(ret))}")
    return CriuError(function, ret, number, log_tail, f"CRIU could not {what}: {reason}").because(reason)


def plain_reason(log_tail: list[str]) -> Reason:
    """The cause of a failure, from the error lines of CRIU's log; empty if there are none.

    A known error is reworded.  Otherwise the result is the first line, without its time and source position.
    """
    if any("unsupported stop signal" in line for line in log_tail):
        return WANTS_TERMINAL
    for line in log_tail:
        if ghost := re.search(r"Can't dump ghost file (.*) of (\d+) size", line):
            return Why.DELETED_TOO_LARGE(path=ghost[1], size_mib=int(ghost[2]) >> 20)
        if unknown := re.search(r"Can't lookup mount=\d+ for fd=(\d+)", line):
            return Why.NOT_MOUNTED(fd=int(unknown[1]))
        if "Unaccessible path opened" in line:  # CRIU's lookup has refreshed the host's cached name
            return Why.NAME_CHANGED()
        if re.search(r"Bad format in \d+ mountinfo", line):
            return Why.CRIU_ERROR(line="it cannot read the mounts, as when a name among them has a carriage return")
    if not log_tail:
        return NO_REASON
    first = re.sub(r"^(\([\d.]+\)\s+)?(\d+: )?Error \([^)]*\): ", "", log_tail[0])
    return Why.CRIU_TRANSIENT(line=first) if any(part in first for part in _TRANSIENT) else Why.CRIU_ERROR(line=first)


def log_tail(log_path: str) -> list[str]:
    """The error lines of a CRIU log, oldest first, at most LOG_TAIL_LINES.  Empty if there is no log."""
    try:
        with open(log_path, "rb") as log:
            log.seek(max(0, log.seek(0, os.SEEK_END) - _LOG_TAIL_BYTES))
            text = log.read().decode("utf-8", "replace")
    except OSError:
        return []
    lines = [line.strip() for line in text.splitlines() if "Error" in line]
    return [line for line in lines if "Can't setup RLIMIT_NOFILE for self" not in line][:LOG_TAIL_LINES]
