"""Asks the daemon on which node each local process runs, for `mps` and `mtop`.

Uses one `process.list` request and never reads the hpc tree. Without a daemon, every process counts as local.
"""

import os
from collections.abc import Collection
from dataclasses import dataclass, field

from omprotocol.control import request
from omprotocol.errors import EXIT_NO_DAEMON, OTHER_PID_NAMESPACE, MosixError
from omprotocol.process_rows import local_pids
from omprotocol.recovery_notices import why_waiting
from omprotocol.timeouts import scaled

ANSWER_S = scaled(30.0)
"""Generous, because finding out why processes cannot move reads much of /proc on a busy node."""
_PIDS_MAX = 4096
"""So many fit into one request."""
NOT_CONFIGURED = -1
"""Shown in place of a node number when openMosix does not run here."""


@dataclass(frozen=True)
class ProcessPlace:
    """The migration state of one process: its node (0: here), move count, lock, and the reasons it cannot move.

    `cpu_s` is its CPU time on all nodes, if it has been away. `rss_bytes` is its memory on its host, if known.
    `is_waiting` means that its host is unreachable.
    `repeat_s` is the work that the loss of its host would repeat, or else `why_lost` says why it
    would be lost. `kept_in` is the directory of the files that a rollback has taken from it. `is_paused`: for lack
    of memory.
    """

    where: int = 0
    nmigs: int = 0
    lock: bool = False
    cantmove: tuple[str, ...] = ()
    cpu_s: float | None = None
    rss_bytes: int | None = None
    is_waiting: bool = False
    repeat_s: float | None = None
    why_lost: str = ""
    why_lost_code: str = ""
    kept_in: str = ""
    is_paused: bool = False

    @property
    def movability(self) -> str:
        """The text for openMosix's CANTMOVE column."""
        if self.is_waiting:
            return "waiting for its host"
        if self.cantmove:
            return ",".join(self.cantmove)
        return "migratable but locked" if self.lock else "migratable"


@dataclass(frozen=True)
class KeptByRollback:
    """The directory of what a rollback at the Unix time `made_s` has taken from the job `pid`."""

    path: str
    pid: int
    made_s: float


@dataclass(frozen=True)
class Places:
    """The migration state of all processes of this node. `failure` is set if the daemon did not answer.

    `guests` are the local PIDs of processes whose home is another node, `helpers` those of the children that serve a
    deputy and have its command line. `earlier`: the processes that existed before the daemon was asked.
    `kept_files`: those of this user's jobs. `has_daemon` is false if the failure is that none runs, and
    `has_other_pids` true if it is that this command is in another PID namespace.
    """

    by_pid: dict[int, ProcessPlace] = field(default_factory=dict)
    failure: str = ""
    guests: frozenset[int] = frozenset()
    helpers: frozenset[int] = frozenset()
    earlier: frozenset[int] | None = None
    kept_files: list[KeptByRollback] = field(default_factory=list)
    has_daemon: bool = True
    has_other_pids: bool = False

    def hides(self, pid: int) -> bool:
        """Whether lists leave the process out, because another row or another node stands for it."""
        return pid in self.guests or pid in self.helpers

    def of(self, pid: int) -> ProcessPlace:
        """Return the state of a process. One that the daemon did not list counts as local."""
        return self.by_pid.get(pid, ProcessPlace())

    def waiting_notice(self, pid: int) -> str:
        """That the process waits for its host, why it is not recovered, and what to do; empty if it does not wait."""
        if not (place := self.of(pid)).is_waiting:
            return ""
        notice = f"process {pid} is waiting: its host, node {place.where}, cannot be reached"
        return ". ".join(filter(None, (notice, why_waiting(pid, place.why_lost, place.why_lost_code))))

    def node(self, pid: int) -> int:
        """Return the node of a process: 0 for this node, NOT_CONFIGURED without a daemon."""
        return NOT_CONFIGURED if self.failure else self.of(pid).where


def ask_places(
    with_cantmove: bool = False, shown: Collection[int] | None = None, *, only_shown: bool = False
) -> Places:
    """Ask the daemon where the processes run. A failed request sets `failure` instead of raising.

    The daemon finds out why a process cannot move only for those in `shown`, if that is given.
    """
    args: dict[str, object] = {"cantmove": with_cantmove}
    if shown is not None and len(shown) <= _PIDS_MAX:
        args["pids" if only_shown else "cantmove_of"] = list(shown)
    earlier = frozenset(shown) if only_shown and shown is not None else local_pids()
    try:
        answer = request("process.list", args, timeout_s=ANSWER_S)
    except MosixError as error:
        has_daemon = error.exit_status != EXIT_NO_DAEMON
        return Places(failure=error.message, has_daemon=has_daemon, has_other_pids=error.code == OTHER_PID_NAMESPACE)
    rows, local = answer["processes"], (None, answer.get("node"))
    return Places(
        {
            row["pid"]: ProcessPlace(
                row["where"],
                row["nmigs"],
                row["lock"],
                tuple(row.get("cantmove", ())),
                row.get("cpu_s"),
                row.get("rss_bytes"),
                row.get("waiting", False),
                row.get("repeat_s"),
                row.get("why_lost", ""),
                row.get("why_lost_code", ""),
                row.get("kept_in", ""),
                row.get("paused", False),
            )
            for row in rows
        },
        guests=frozenset(row["pid"] for row in rows if row.get("jail_of", row.get("guest")) not in local),
        helpers=frozenset(row["pid"] for row in rows if "part_of" in row),
        earlier=earlier,
        kept_files=[
            KeptByRollback(one["path"], one["pid"], one["made_s"])
            for one in answer.get("kept_files", ())
            if os.geteuid() in (0, one["uid"])
        ],
    )
