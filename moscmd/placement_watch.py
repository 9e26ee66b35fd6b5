"""Warns the user of `mosrun` if the job could not be moved to the requested node.

The move begins only after mosrun has exec'd the program, so a detached process waits for the result. That process is
not a child of the job, has its own session, keeps only standard error open, and exits when the move ends.
"""

import contextlib
import os

from moscmd.command import printable
from omprotocol.control import request
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

MOVE_S = scaled(3600.0)


def warn(text: str) -> None:
    """Write one warning to standard error, if that is open."""
    with contextlib.suppress(OSError):
        os.write(2, f"mosrun: warning: {printable(text)}\n".encode())


def watch_placement(node: int) -> None:
    """Start a detached process that warns if this process cannot be moved to `node`. Returns at once."""
    job = os.getpid()
    try:
        middle = os.fork()
    except OSError as error:
        warn(f"a failure to move the job to node {node} will only be in the daemon's log: {error.strerror}")
        return
    if middle:
        with contextlib.suppress(ChildProcessError):  # SIGCHLD is ignored: the kernel has reaped it
            os.waitpid(middle, 0)
        return
    try:
        os.setsid()
        os.closerange(0, 2)
        os.closerange(3, os.sysconf("SC_OPEN_MAX"))
        if not os.fork():
            _report(job, node)
    finally:
        os._exit(0)


def _report(job: int, node: int) -> None:
    try:
        why = request("process.placed", {"pid": job}, timeout_s=MOVE_S)["why_not"]
    except MosixError as error:
        warn(f"whether process {job} has reached node {node} is not known (see mps): {error.message}")
        return
    if why:
        warn(f"the job was not moved to node {node} and runs at home: {why}")
