"""The messages between the daemon and its catcher.  Both are always of the same release."""

from typing import Literal

import msgspec

from balancer.starts.lifetimes import Executable, HostBars, PlacedRun
from balancer.starts.slots import NodeSize
from migrated.catch.description import JobOwner
from migrated.catch.exec_events import ProgramFile
from omdiscd.balancing.automatic import NO_LISTS, Selection
from omprotocol.job_stays import JobStay
from omprotocol.reason import Reason


class CatchPrograms(msgspec.Struct, tag=True):
    """What to place.  `resting`: by user, the programs that are excepted.  `may_all_fork`: also ordered jobs.

    `needs`: for each of `files`, the bytes of memory to reserve for a run.
    """

    files: list[ProgramFile] = []
    programs: frozenset[Executable] = frozenset()
    resting: frozenset[tuple[int, Executable]] = frozenset()
    lists: Selection = NO_LISTS
    may_all_fork: bool = False
    needs: list[int] = []
    bars: HostBars = HostBars()


class CatchLoads(msgspec.Struct, tag=True):
    """Sent at each tick of the balancer.  Without them, or without `hosts`, only ordered programs are placed.

    `busy`: the load of each process that runs at home, by PID.  `alike`: the hosts with home's model of processor.
    `wider`: those with AVX-512, if home has none.
    """

    at: float
    home: NodeSize
    hosts: list[NodeSize]
    busy: dict[int, float]
    alike: frozenset[int] = frozenset()
    wider: frozenset[int] = frozenset()


class CatchRules(msgspec.Struct, tag=True):
    """By PID, the nodes that a process and its descendants may use; None for all."""

    allowed: dict[int, frozenset[int] | None] = {}
    consenting: frozenset[int] = frozenset()
    """The processes with `ProcessRules.consent`, which also holds for their descendants."""


class CatchOrder(msgspec.Struct, tag=True):
    """Place this process on `node` when it executes `file`, whatever the loads and rules are."""

    pid: int
    node: int
    file: ProgramFile


class CatchPool(msgspec.Struct, tag=True):
    """The process `parent` is about to start so many workers, which execute `file` and count as `program`."""

    parent: int
    workers: int
    file: ProgramFile
    program: Executable


class CatchFollowed(msgspec.Struct, tag=True):
    """The processes whose descendants are followed for `mostime`.  A report with this `serial` is the answer."""

    commands: frozenset[int] = frozenset()
    serial: int = 0


class LinkOutcome(msgspec.Struct, tag=True):
    """The answer to LinkWanted.  `placer`: the number of the owner's placer that has the link."""

    owner: JobOwner
    node: int
    is_open: bool
    placer: int = 0


class StillOpening(msgspec.Struct, tag=True):
    """From the daemon, repeatedly until its LinkOutcome."""


class LinkWanted(msgspec.Struct, tag=True):
    """From the catcher: start the owner's placer if necessary, and have it link to `node`.  See LinkRequest."""

    owner: JobOwner
    node: int
    for_compilers: bool = False


class OrderTaken(msgspec.Struct, tag=True):
    """From the catcher: the file of the CatchOrder is marked."""

    pid: int


class PoolPlanned(msgspec.Struct, tag=True):
    """From the catcher: the answer to CatchPool.  `workers`: their number on each host."""

    parent: int
    workers: dict[int, int]


class StartEvent(msgspec.Struct, array_like=True):
    """What has become of a process that was meant for `node`.  `why` is empty if it came home on request.

    `code`: that of the `Reason`; for a recall, its `Cause`.
    """

    at: float
    pid: int
    node: int
    what: Literal["placed", "stayed", "came home"]
    path: str
    why: str = ""
    is_ordered: bool = False
    code: str = ""
    uid: int = -1
    advice: str = ""
    details: dict[str, int | str] = {}
    variant: int = 0
    is_worker: bool = False

    @property
    def program(self) -> Executable:
        """What the process counts as."""
        return Executable(self.path, self.variant, self.is_worker)

    @property
    def reason(self) -> Reason:
        """`why` with its code, details and advice."""
        return Reason(self.why, self.code, self.details, advice=self.advice)


class FollowedStay(msgspec.Struct, array_like=True):
    """The start of a run below the followed processes `commands`, or the end of its stay on a host.

    `stay.program` is a `program_label`.  An end has only `stay`.
    `why`: the rule that keeps this process at home, if any.  `why_no_host`: the result of `Slots.why_at_home`.
    Both are in the form of `Reason.to_wire`.
    """

    stay: JobStay
    commands: list[int] = []
    program: Executable = Executable("")
    why: dict[str, object] = {}
    why_no_host: dict[str, object] = {}


class CatchReport(msgspec.Struct, tag=True):
    """From the catcher: what has happened since its last report.

    Unlike `stays`, `followed` is never put off.  `has_gap`: something could not be watched or sent meanwhile.
    """

    events: list[StartEvent] = []
    runs: list[PlacedRun] = []
    stays: list[JobStay] = []
    followed: list[FollowedStay] = []
    serial: int = 0
    has_gap: bool = False


ToCatcher = (
    CatchPrograms | CatchLoads | CatchRules | CatchOrder | CatchPool | CatchFollowed | LinkOutcome | StillOpening
)
FromCatcher = LinkWanted | OrderTaken | PoolPlanned | CatchReport
