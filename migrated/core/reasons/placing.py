"""Why a program starts at home although another node has a free processor."""

import enum
from typing import Final

from omprotocol.catalog import Catalog
from omprotocol.errors import MosixError
from omprotocol.no_remedy import NOT_NEEDED
from omprotocol.reason import Reason


@enum.unique
class NotPlaced(Catalog):
    """The reasons against starting a program on another node.  The process may still be moved later."""

    # The process.
    START_PRIVILEGED = "it has privileges: set-user-ID, set-group-ID or capabilities"
    START_CONFINED = "it is confined by {what}"
    START_TRACED = "it is traced", "Run it without the debugger or tracer."
    START_SUPERVISED = "openMosix was supervising it for a move, a return or a save", NOT_NEEDED
    START_THREADS = "it had several threads when it started its program"
    START_HAS_CHILDREN = "it had children before it started its program"
    START_SIGNAL_PENDING = "a signal was pending or had stopped it"
    START_INHERITED_STATE = "it has inherited {what}"
    START_SCHEDULING = (
        "it has a real-time scheduling policy, or is bound to some processors",
        "Start it without chrt and taskset.",
    )
    START_CPU_LIMIT = "it has a limit on its CPU time", "Start it without ulimit -t."
    START_LIMITED = "its cgroup limits {what}"
    START_LEADS_SESSION = "it leads the session of a terminal"
    START_DESCRIPTOR = (
        "descriptor {fd} is {what}",
        "If that was only inherited, add {fd}</dev/null to the command.",
    )
    START_TOO_LARGE = "it has too many {what}"

    # Its program.
    START_BY_DESCRIPTOR = "its program was started by descriptor, or from /proc"
    START_FILE_CHANGED = "its program or directory was removed or replaced"
    START_SECOND_MOUNT = (
        "its program or directory is mounted twice, and other jobs on that node have used the other mount",
        "Use the same path in all jobs.",
    )
    START_INTERPRETER = "its program needs binfmt_misc, or a script as its interpreter"
    START_ONLY_LINKS = "it only links, and serving a linker's reads and writes costs home more than running it"
    START_NATIVE = (
        "it compiles for the processor on which it runs ({argument}), and the processors differ",
        "Name the processor instead, as in -march=x86-64-v3.",
    )
    START_WIDER_HOST = (
        "node {node} has AVX-512 and home has not, so it could not come home from there",
        "Start it with mosrun --portable.",
    )

    # The moment.
    START_LATE = "its program had begun before it could be stopped for a start on another node"
    START_NO_LINK = "the link to the node was not open yet"
    START_SLOW = "its start on the other node took too long"
    START_NO_PIDS = "no range of PIDs was free for its children on another node"
    START_ENDED = "it ended before its program could start"
    START_UNREADABLE = "it could not be inspected ({error})"

    # The host.  The catcher sends nothing there for a while.
    START_HOST_FULL = "node {node} takes no more guests"
    START_HOST_FAILED = "node {node} could not start it ({error})"


HOST_LOST: Final = Reason("its host was lost, so it was recovered", "host-lost")
"""Why a placed job is at home again.  Unlike a recall, it says nothing against the program."""


class StaysHome(MosixError):
    """A caught process is not placed.  It is released, and runs its program at home."""

    def __init__(self, reason: Reason) -> None:
        super().__init__("stays-home", f"The program starts at home: {reason}.")
        self.reason = reason
