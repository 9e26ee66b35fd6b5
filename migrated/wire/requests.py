"""The messages between the daemon and a home shim: requests, progress and answers.  See docs/dev/requests.md.

A shim outlives upgrades and downgrades of its daemon, so tags and field names never change, and a message may only gain
fields with defaults.
"""

from collections.abc import Awaitable, Callable
from typing import Annotated, Any, Literal

import msgspec

from migrated.core.hints import NO_HINTS, Hints
from migrated.core.lock_use import LockUse
from migrated.core.processor import Processor
from migrated.core.recovery.outlook import LossOutlook
from omprotocol.errors import MosixError
from omprotocol.whereabouts import Whereabouts, locate


class Destination(msgspec.Struct, frozen=True):
    """A node to move to: number, address and the port of its daemon.  `node_id` is empty if its release has none.

    `processor` is None if it is unknown.  `waived`: processor features that are waived for this job only.
    """

    node: int
    address: str
    port: int
    node_id: str = ""
    processor: Processor | None = None
    waived: tuple[str, ...] = ()

    @property
    def whereabouts(self) -> Whereabouts:
        """Its number and address now.  The shims there still have certificates for `node`."""
        return locate(self.node_id, Whereabouts(self.node, self.address))

    def has_other_registers(self, other: Processor | None) -> bool:
        """Whether its processor is known to lay out the vector registers differently from `other`."""
        return self.processor is not None and other is not None and self.processor.xsave != other.xsave


class MoveRequest(msgspec.Struct, frozen=True, tag_field="op", tag="move"):
    """Move the tree to another node.  `hints` are for the balancer there.  The result is a MoveReport."""

    destination: Destination
    hints: Hints = NO_HINTS


class HomeRequest(msgspec.Struct, frozen=True, tag_field="op", tag="home"):
    """Bring the tree home.  The result is a MoveReport.  Only shims of PREVIOUS_PROTOCOL read the fields."""

    destination: Destination
    hints: Hints = NO_HINTS


class RejoinRequest(msgspec.Struct, frozen=True, tag_field="op", tag="rejoin"):
    """Restore the tree in place, with the children forked on the host, or fail.  The result is a MoveReport."""


class RecoverRequest(msgspec.Struct, frozen=True, tag_field="op", tag="recover"):
    """Restore the tree from its recovery point or, if its host answers, in place.  The result is a MoveReport.

    `may_be_inexact`: its user accepts a recovery that affects other processes.
    """

    may_be_inexact: bool = False


class StatusRequest(msgspec.Struct, frozen=True, tag_field="op", tag="status"):
    """The result is a ShimStatus, also during a move."""


class CancelRequest(msgspec.Struct, frozen=True, tag_field="op", tag="cancel"):
    """Call off the move in progress, unless it has committed.  The result is NoResult."""


class ShutOutRequest(msgspec.Struct, frozen=True, tag_field="op", tag="shut-out"):
    """Treat these hosts as lost, at once.  The result is NoResult.

    `nodes`: their numbers, for a host whose node ID is not known.
    """

    node_ids: frozenset[str]
    nodes: frozenset[int]

    def covers(self, node: int, node_id: str) -> bool:
        """Whether that machine is one of them."""
        return node_id in self.node_ids if node_id else node in self.nodes


class CallerSocket(msgspec.Struct, frozen=True):
    """A command as the control socket has shown it, and its descriptor of one end of a socket pair that it has made."""

    pid: int
    uid: int
    gid: int
    fd: Annotated[int, msgspec.Meta(ge=0, lt=1 << 31)]


AfterSave = Literal["run", "stop", "exit", "check"]


class SaveRequest(msgspec.Struct, frozen=True, tag_field="op", tag="save"):
    """Send the tree, which is at home, to the caller for a checkpoint.  The result is an empty MoveReport."""

    caller: CallerSocket
    then: AfterSave


MovingRequest = MoveRequest | HomeRequest | RejoinRequest | RecoverRequest | SaveRequest
ShimRequest = MovingRequest | StatusRequest | CancelRequest | ShutOutRequest


class MoveProgress(msgspec.Struct, frozen=True, omit_defaults=True):
    """The phase that a move has entered.  The other fields are set in the phase "pre-copy"."""

    phase: str
    round: int | None = None
    left_bytes: int | None = None
    bytes_per_s: int | None = None


ReportProgress = Callable[[MoveProgress], Awaitable[None]]


class MoveReport(msgspec.Struct):
    """The result of a finished move.  Times are in milliseconds; `bytes` counts what was sent between the nodes.

    `members`: the descendants that moved too, PID -> start time in ticks.  `terminal`: the path of the process's
    terminal, after a return home.  `rounds`, `transfer_ms`: the pre-copy, during which the process ran.
    `stop_and_copy`: the reason if most of its memory was copied during the freeze instead.  `repeated_s`: after a
    recovery, the work that the process repeats.  `notices`: what its user has to know of its files then.
    `used_s`: the CPU time on the host that it has left, by PID.
    """

    pid: int
    origin: int
    target: int
    frozen_ms: float = 0.0
    total_ms: float = 0.0
    bytes: int = 0
    in_place: bool = True
    fed: bool = False
    members: dict[int, int] = {}
    terminal: str = ""
    rounds: int = 0
    transfer_ms: float = 0.0
    stop_and_copy: str = ""
    repeated_s: float | None = None
    notices: list[str] = []
    used_s: dict[int, float] = {}

    @property
    def has_moved(self) -> bool:
        """False if a shim of PREVIOUS_PROTOCOL has left its local guest as it was."""
        return self.in_place or self.origin != self.target or self.bytes > 0


class ShimStatus(msgspec.Struct):
    """Where a tree is, and what it uses there.  The fields without a default suffice to adopt the shim.

    `node` is 0 before the first commit.  `members`: as in MoveReport.  `member_uses`: the CPU seconds and resident
    bytes of each.  `waiting`: the body is frozen by an outage.  `migrations`: the ids of the guests that home serves.
    `kept_for_s`: see HomeLease.  `outlook`: if its host were lost.
    `locks`: None unless it shares semaphores with processes at home.  `failed_recall`: the sentence about a recall
    for which it waits.  `serving_s`: from a placer, a clock of the CPU time that it spends on each of its jobs.
    `tree_bytes`: as in UsageReport.
    """

    state: str
    node: int
    uid: int
    moves: int
    members: dict[int, int]
    shim_pid: int
    pid: int = 0
    address: str = ""
    command: str = ""
    cpu_s: float = 0.0
    rss_bytes: int = 0
    run_delay_s: float = 0.0
    member_uses: dict[int, tuple[float, int]] = {}
    waiting: bool = False
    migrations: list[str] = []
    kept_for_s: float | None = None
    outlook: LossOutlook = LossOutlook()
    locks: LockUse | None = None
    failed_recall: str = ""
    swap_bytes: int = 0
    serving_s: float | None = None
    tree_bytes: int = 0


class NoResult(msgspec.Struct, frozen=True):
    """The result of a request that has nothing to report."""


ShimResult = MoveReport | ShimStatus | NoResult


class ProgressLine(msgspec.Struct, frozen=True):
    """A line that precedes the answer."""

    progress: MoveProgress


class AnswerLine[Result](msgspec.Struct, frozen=True, omit_defaults=True):
    """The last line: a result, or an error as `MosixError.to_wire` gives it.  `over`: the shim exits after it."""

    ok: bool
    over: bool
    result: Result | None = None
    error: dict[str, Any] | None = None

    @property
    def is_late(self) -> bool:
        """Whether the process had already come home when the shim received the request."""
        return self.result is None and MosixError.from_wire(self.error).code == "at-home"

    def value(self) -> Result:
        """Return the result, or raise the error as MosixError."""
        if self.result is None:
            raise MosixError.from_wire(self.error)
        return self.result
