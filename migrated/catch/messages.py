"""The messages between the catcher and a placer, one per SEQPACKET packet.  Pure.

A placer outlives the catcher, which may then be of a later release.  So tags and field names never change, a new field
needs a default, and an unknown message is ignored.
"""

from pathlib import Path
from typing import Final

import msgspec

from migrated.catch.description import JobOwner

BEAT_S: Final = 0.2
STARVED_NS: Final = 3_000_000_000
"""How much longer a process may take to reach its pause(2).  Without a processor its program would not run either."""


def placer_socket(run_dir: Path, owner: JobOwner, number: int = 0) -> Path:
    """Where a placer of `owner` listens for the catcher."""
    return run_dir / "placers" / f"{owner.placer_name(number)}.catch"


class Caught(msgspec.Struct, tag="Caught"):
    """To the placer: this process waits before its first instruction; start its program on `node`.

    `deadline_ns`: on CLOCK_MONOTONIC; after it the catcher may release the process unless the placer has committed.  It
    also tells this wait from any other of that PID.  `is_ordered`: its user has asked for that node.
    `has_same_processor`: a compiler would detect the same processor there.  `extra_ns`: for how long after the
    deadline the catcher waits for a placer that is not silent.  `may_fork`: it may have children on its host.
    `is_worker`: see `JobStart`.
    """

    pid: int
    node: int
    deadline_ns: int
    is_ordered: bool = False
    has_same_processor: bool = False
    extra_ns: int = 0
    may_fork: bool = True
    is_worker: bool = False


class OpenHosts(msgspec.Struct, tag="OpenHosts"):
    """From the placer, first and after every change: the nodes that can start a program now.

    `jobs`: the node of each process that it has placed, by PID.
    """

    owner: JobOwner
    nodes: list[int]
    jobs: dict[int, int] = {}


class WasPlaced(msgspec.Struct, tag="WasPlaced"):
    """From the placer: it has committed."""

    pid: int


class StillStarting(msgspec.Struct, tag="StillStarting"):
    """From the placer, every BEAT_S while it has a process that it has neither committed nor released.

    It is also the answer for a process that has ended meanwhile.
    """


class RunsAtHome(msgspec.Struct, tag="RunsAtHome"):
    """From the placer: the process was released, or has come back.  `reason`: from `Reason.to_wire`."""

    pid: int
    reason: dict[str, object]
    has_run_away: bool = False


class RanAway(msgspec.Struct, tag="RanAway"):
    """From the placer: the body has ended.  `cpu_s` includes its children; None: the deputy was killed."""

    pid: int
    cpu_s: float | None


FromPlacer = OpenHosts | WasPlaced | StillStarting | RunsAtHome | RanAway
