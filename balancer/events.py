"""The events that `BalancerCore` consumes and the commands it returns. The caller carries out the commands."""

import math

import msgspec

from balancer.allowance import NO_USAGE, GuestUsage
from balancer.decay import DecayChoice
from balancer.leases import LeaseAsk
from balancer.links import LinkProbe
from balancer.pool_queue import QueuedTasks
from balancer.settings import Settings
from balancer.vector import Aged


class RecentTasks(msgspec.Struct, frozen=True, gc=False):
    """The latest tasks of a pool's worker: their number, their size with that of their results, and their CPU time."""

    tasks: float = 0.0
    size_bytes: float = 0.0
    cpu_s: float = 0.0
    is_declared: bool = False  # it declares its queues to the shims, and so holds no lock across the network


class LockSample(msgspec.Struct, frozen=True, gc=False):
    """How a process that is away has used locks of its home; see `migrated.core.lock_use.LockUse`."""

    turns: int
    held_s: float
    cpu_s: float


class Circumstances(msgspec.Struct, frozen=True, gc=False):
    """What `balancer.vetoes` needs of a process.  The facts about its start may be left out once it is past that."""

    failed_move: str = ""  # why it rests after one
    recall: str = ""  # likewise
    renews_shared_memory: bool = False  # it has lately mapped a new file in /dev/shm
    lacks_semaphores: bool = False  # it is a pool's spawned worker, and has not opened any
    module_reads: int = 0  # its reads since the last sample, if its program imports modules
    is_unproven_stage: bool = False  # see `Forest.is_unproven_stage`
    is_of_placed_program: bool = False  # it runs at home, and its program or its parent's is placed
    is_placed_guest: bool = False  # it would move by way of its home


class ProcessSample(msgspec.Struct, gc=False):
    """One sample of a process on this node. CPU time, run delay and I/O are totals since it started or arrived."""

    pid: int
    home: int
    cpu_s: float  # CPU seconds on this node's CPUs, of its whole life as far as known
    run_delay_s: float
    rss_bytes: float  # with what is swapped out, which a move has to copy too
    age_s: float = 0.0  # since it started on this node or arrived here
    io_calls: float = 0.0
    io_bytes: float = 0.0
    exempt: str = ""
    vetoes: tuple[str, ...] = ()
    locked: bool = False
    allowed: frozenset[int] | None = None
    decay: DecayChoice = DecayChoice()
    may_hold: bool = True  # can be suspended here
    yields: bool = False  # low priority or short-lived: only its CPU time counts as load, not its run delay
    program: str = ""  # identifies the user and the program of a job that started here; empty for other processes
    arguments: int = 0  # a checksum of the job's arguments
    group: int = 0  # its process group
    uncounted_s: float = 0.0  # the part of `cpu_s` spent on calls, other than reads and writes, that home may serve
    avoided: frozenset[int] = frozenset()  # nodes that lack an instruction which it uses
    also_allowed: frozenset[int] = frozenset()  # incompatible nodes that can run it all the same
    is_freezable: bool = False  # in spite of its vetoes; only known while memory is running out
    asked_cpus: int = 0  # what its user has said that it needs; 0 if unknown
    asked_bytes: float = 0.0
    is_placeable_compiler: bool = False  # it is part of a compiler run, and such runs are started on other nodes
    recent_tasks: RecentTasks | None = None
    is_wide: bool = False  # it was started below `mosrun --wide`; only known if it has no vetoes
    root: int = 0  # the ancestor with which it moves, if any; all members of a subtree have the same vetoes
    is_idle: bool = False  # it is listed only as a member of a busy subtree
    readers: tuple[int, ...] = ()  # the members that can read what it writes
    piped_bytes: float = 0.0  # the part of `io_bytes` that it has exchanged with stages outside its subtree
    is_streaming: bool = False  # see `Forest.is_streaming`
    inherited_bytes: float = 0.0  # the part of `rss_bytes` that is counted for another member
    pool_workers: int = 1  # how many busy processes here take tasks from the same queue, itself included
    queued: QueuedTasks | None = None  # in that queue; only known for a large worker below `mosrun --wide`
    circumstances: Circumstances = Circumstances()


class AwaySample(msgspec.Struct, frozen=True, gc=False):
    """A process of this home node that runs on another node, with the CPU time and run delay its guest shim reports.

    The figures include its descendants.  `is_known` is False until the first report.  `has_children`: it has forked
    away, so the figures may lack children that have come and gone.
    """

    pid: int
    node: int
    cpu_s: float = 0.0
    run_delay_s: float = 0.0
    is_known: bool = True
    serving_s: float = 0.0  # CPU time of its home shim
    age_s: float = 0.0  # since these values were read
    has_children: bool = False
    rss_bytes: float = 0.0
    locks: LockSample | None = None
    descendants: frozenset[int] = frozenset()
    is_placed: bool = False  # `serving_s` is then its share of a placer


class Tick(msgspec.Struct, frozen=True, gc=False):
    """The node's measurements, taken about once a second."""

    processes: tuple[ProcessSample, ...]
    mem_total: float
    mem_used: float
    away: tuple[AwaySample, ...] = ()
    memory_stall: float = 0.0
    other_load: float = 0.0  # processes that want to run here and are not listed
    is_short: bool = False  # this node gets less CPU than its quota, so run delay on a host is not blamed on that host
    guests: GuestUsage = NO_USAGE  # with their descendants; measured only on a node that limits them
    mem_for_guests: float = math.inf  # see `MemoryAccount.spare_for_guests`
    mem_growth_per_s: float = 0.0  # of `mem_used`, over the last fraction of a second


class VectorReceived(msgspec.Struct, frozen=True, gc=False):
    """A peer's load vector, decoded; `transit_s` is half the round trip when that is known."""

    sender: int
    entries: tuple[Aged, ...]
    wants_answer: bool = False
    transit_s: float = 0.0


class MembersChanged(msgspec.Struct, frozen=True):
    """The live members except this node, and for each incompatible member the reason."""

    members: tuple[int, ...]
    incompatible: dict[int, str] = {}


class LinkProbed(msgspec.Struct, frozen=True, gc=False):
    """The link to a peer has been measured.  `LinkBook.next_to_probe` says when that is due."""

    node: int
    probe: LinkProbe


class LeaseAsked(msgspec.Struct, frozen=True, gc=False):
    """A peer requests a lease."""

    ask: LeaseAsk


class ProcessesEnded(msgspec.Struct, frozen=True, gc=False):
    """Processes that have exited since the last tick or since they were placed here.

    The caller reports exits as they happen, including those of its processes away, and checks for others before each
    `LeaseAsked` and `PlaceWanted`.
    """

    pids: tuple[int, ...]


class LeaseAnswered(msgspec.Struct, frozen=True, gc=False):
    """A peer's answer to this node's lease request."""

    ask_id: int
    node: int
    granted: bool
    load: float
    reason: str = ""


class LeaseReleased(msgspec.Struct, frozen=True, gc=False):
    """A peer releases the lease it held on this node."""

    asker: int
    ask_id: int


class GuestArrived(msgspec.Struct, frozen=True, gc=False):
    """A process has migrated to this node, which consumes its lease."""

    pid: int
    home: int
    came_from: int
    ask_id: int = 0
    cpu_s: float = 0.0  # its CPU time so far, on the standard processor
    age_s: float = 0.0  # since it started, anywhere
    left: tuple[tuple[int, float], ...] = ()  # nodes it left before, and how long ago; `StartMove.left` carries it


class MoveEnded(msgspec.Struct, frozen=True, gc=False):
    """A move started by `StartMove` has ended.

    `frozen_s`: how long the process stood still. `transfer_s`: how long its memory was copied before that, while it
    ran. `cpu_s`: the CPU time that the move took on this node, if that was measured.  `has_stalled`: it has failed for
    lack of progress.
    """

    pid: int
    node: int
    ok: bool
    size_bytes: float = 0.0
    frozen_s: float = 0.0
    reason: str = ""
    transfer_s: float = 0.0
    cpu_s: float | None = None
    has_stalled: bool = False


class HoldEnded(msgspec.Struct, frozen=True, gc=False):
    """The process of a `HoldProcess` runs without a `ReleaseProcess`: it could not be suspended, or no longer is."""

    pid: int


class PlaceWanted(msgspec.Struct, frozen=True, gc=False):
    """A request to choose a node for a new program; answered by a `Place` with the same token."""

    token: int
    rss_bytes: float = 0.0
    allowed: frozenset[int] | None = None


class ClearStatistics(msgspec.Struct, frozen=True):
    """Forget what has been accumulated for a process so far (openMosix's `clear`)."""

    pid: int


class SettingsChanged(msgspec.Struct, frozen=True):
    """The node's settings from now on."""

    settings: Settings


BalancerEvent = (
    Tick
    | VectorReceived
    | MembersChanged
    | LinkProbed
    | ProcessesEnded
    | LeaseAsked
    | LeaseAnswered
    | LeaseReleased
    | GuestArrived
    | MoveEnded
    | HoldEnded
    | PlaceWanted
    | ClearStatistics
    | SettingsChanged
)


class SendVector(msgspec.Struct, frozen=True, gc=False):
    """Send a load vector to the `targets`. `is_urgent`: it is not the periodic one, but says that a CPU is idle."""

    targets: tuple[int, ...]
    entries: tuple[Aged, ...]
    wants_answer: bool = False
    is_urgent: bool = False


class AskLease(msgspec.Struct, frozen=True, gc=False):
    """Request a lease from a node. On timeout the caller reports a refusal (`LeaseAnswered` with granted=False)."""

    node: int
    ask: LeaseAsk
    timeout_s: float


class AnswerLease(msgspec.Struct, frozen=True, gc=False):
    """Answer a peer's lease request."""

    asker: int
    ask_id: int
    granted: bool
    load: float
    reason: str = ""


class ReleaseLease(msgspec.Struct, frozen=True, gc=False):
    """Release a lease that this node holds on another."""

    node: int
    ask_id: int


class StartMove(msgspec.Struct, frozen=True, gc=False):
    """Move a process that runs here; must be answered by `MoveEnded`.

    `is_urgent`: it could use up the node's memory if it ran on during the move.
    """

    pid: int
    node: int
    ask_id: int
    why: str
    step: str
    left: tuple[tuple[int, float], ...] = ()
    is_urgent: bool = False
    descendants: tuple[int, ...] = ()


class StopPrecopy(msgspec.Struct, frozen=True, gc=False):
    """Call off the move of a process, if that is copying its memory while it runs."""

    pid: int


class HoldProcess(msgspec.Struct, frozen=True, gc=False):
    """Suspend a process since memory is short; `ReleaseProcess` follows."""

    pid: int
    why: str
    seconds: float


class ReleaseProcess(msgspec.Struct, frozen=True, gc=False):
    """Resume a suspended process."""

    pid: int


class Place(msgspec.Struct, frozen=True, gc=False):
    """Start the program identified by `token` on `node`. `ask_id` identifies the lease; 0 means none."""

    token: int
    node: int
    ask_id: int = 0


class BringHome(msgspec.Struct, frozen=True, gc=False):
    """Bring back a process of this node that runs slower on its host, and leave it here for a while."""

    pid: int
    why: str
    program: str = ""  # if set, the other processes of this program stay here too


class TickSoon(msgspec.Struct, frozen=True, gc=False):
    """Send a `Tick` without waiting for the next regular one. The caller may limit their rate."""


Command = (
    SendVector
    | AskLease
    | AnswerLease
    | ReleaseLease
    | StartMove
    | StopPrecopy
    | HoldProcess
    | ReleaseProcess
    | Place
    | BringHome
    | TickSoon
)
