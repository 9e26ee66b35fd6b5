"""The inputs and results of a decision: facts about this node, its peers and its processes.

All are plain values that can be dumped as JSON and replayed. Loads are in processes, memory in bytes, speeds relative
to the standard processor. Times are ages in seconds, never clock readings.
"""

import msgspec

from balancer.decay import SLOW
from balancer.links import CALL_S, HOME_BYTES_PER_S, LAN, LinkSpeed
from balancer.migration_cost import MoveCost
from balancer.pool_queue import QueuedTasks
from balancer.topology import ALL_FAST, Topology


class OwnFacts(msgspec.Struct, frozen=True, gc=False):
    """The state of the node that makes the decision."""

    node: int
    load: float  # runnable processes, including those with a lease on this node
    local_load: float  # openMosix's local load, in openMosix's unit
    speed: float
    cpus: float
    mem_total: float
    mem_used: float
    efficiency: float = 1.0
    stay: bool = False  # no automatic migration from this node
    lstay: bool = False  # local processes stay, guests may go
    draining: bool = False  # everything must leave
    moving_out: bool = False  # no further move may start until a lease request is answered or a move ends
    steady_s: float = 0.0  # for how long the load has not been lower than now
    topology: Topology = ALL_FAST
    crowded_s: float = 0.0  # for how long a process has been waiting for a processor
    serving_load: float = 0.0  # the part of `load` that serves moves and the processes away


class PeerFacts(msgspec.Struct, frozen=True, gc=False):
    """A peer's last known state, corrected for the processes this node has sent there."""

    node: int
    load: float
    exported_load: float  # openMosix's exported load, in openMosix's unit
    speed: float
    cpus: float
    mem_total: float
    mem_free: float
    age_s: float
    refuses: str = ""  # why it accepts no process, e.g. it is blocked or draining
    distrust: str = ""  # why its load entry is distrusted
    incompatible: str = ""  # why it accepts only processes whose home it is
    starts_programs: bool | None = None  # it accepts programs that are placed at exec; None = unknown
    limits_cpus: bool = False  # see `LoadFields`
    topology: Topology = ALL_FAST
    link: LinkSpeed = LAN
    move_cost: MoveCost | None = None  # of a move to it; None = that of the view


def is_idle(load: float, cpus: float) -> bool:
    """Whether a node with this load has a processor without work."""
    return load + min(1.0, cpus) / 2 < cpus


def speed_at(node: OwnFacts | PeerFacts, load: float) -> float:
    """The mean speed of the node's busy processors at this load."""
    return node.speed * node.topology.pace(load, node.cpus)


class ProcessFacts(msgspec.Struct, frozen=True, gc=False):
    """The state of one process on the deciding node, or of a subtree as a whole (`balancer.subtree_facts`)."""

    pid: int
    home: int
    cpu_s: float  # CPU it has used in its life, on the standard processor
    recent_cpu_s: float  # the same, decayed
    demand: float  # CPU demand in CPUs; 1.0 = one thread that is always runnable
    rss_bytes: float
    here_s: float  # since it started or came here
    age_s: float = 0.0  # since it started, anywhere
    decay_class: str = SLOW
    undecayed_share: float = 1.0
    considered_cpu_s: float = 0.0  # CPU time since it was last considered (openMosix's "age")
    io_calls_per_s: float = 0.0  # system calls that have to be served at home
    io_bytes_per_s: float = 0.0
    previous_node: int = 0  # where it came from, 0 = never moved
    left: tuple[tuple[int, float], ...] = ()  # nodes it left lately, and how long ago
    locked: bool = False
    exempt: str = ""  # why the balancer leaves it alone: "system service", "reads its terminal", ...
    vetoes: tuple[str, ...] = ()  # the `cantmove` reasons
    allowed: frozenset[int] | None = None  # a user's constraint on nodes; None = any
    held: bool = False  # suspended by the balancer because memory is short
    may_hold: bool = True  # False for a while after a suspension
    soon_bytes: float = 0.0  # expected memory growth during a move
    remaining_s: float | None = None  # CPU time left to it, by earlier runs of its program; None without any
    is_sure: bool = False  # those runs are good evidence even for a process that has only just started
    program_loss: float = 0.0  # seconds that its program loses per second of CPU time, away over a LAN
    avoided: frozenset[int] = frozenset()  # see ProcessSample, also for the next three
    also_allowed: frozenset[int] = frozenset()
    asked_cpus: int = 0
    asked_bytes: float = 0.0
    is_placeable_compiler: bool = False  # see ProcessSample, also for the next
    is_wide: bool = False
    descendants: tuple[int, ...] = ()  # they move with it, and are included in these facts
    pool_workers: int = 1  # see ProcessSample
    stalled_on: frozenset[int] = frozenset()  # the nodes to which a move of its program has stalled lately
    queued: QueuedTasks | None = None  # see ProcessSample


class Limits(msgspec.Struct, frozen=True, gc=False):
    """Tuning constants of the default policy (docs/dev/balancing.md)."""

    hysteresis: float = 0.3  # margin in processes per CPU, on top of the process that moves (MOSIX's 130 % rule)
    kappa: float = 10.0  # a move must gain this many times its cost; chosen by simulation
    min_gain: float = 1e-9
    near_best: float = 0.05  # targets within this share of the best are equally good
    near_best_floor: float = 0.01
    stale_s: float = 30.0  # older entries are not used
    moves_at_once: int = 6  # concurrent moves from a node with fewer processors than this
    sending_s: float = 0.5  # beyond one move for each processor, the memory in transit must take less than this
    tries: int = 3  # targets asked for a lease in one decision
    place_tries: int = 6  # the same for a new program
    residence_s: float = 1.0
    residence_costs: float = 2.0
    no_return_s: float = 10.0
    no_return_large_s: float = 31.0  # longer in a large cluster, which has other targets
    large_cluster: int = 16
    least_life_s: float = 1.0  # lower bound of a process's expected remaining CPU time
    horizon_s: float = 0.0  # lower bound of how long an imbalance is expected to last
    rtt_s: float = CALL_S  # on a LAN, as is the next; a slower link adds to both
    home_bytes_per_s: float = HOME_BYTES_PER_S
    hold_s: float = 30.0
    hold_when_short: bool = True
    overcommit: bool = False  # nodes have swap: a node short of memory may send to one that will be short too
    # A process whose life is known must have this many times the cost of a move left. With its files and its exit, a
    # short run away costs home up to twice as much as the move.
    known_kappa: float = 2.0


DEFAULT_LIMITS = Limits()


class View(msgspec.Struct, frozen=True, gc=False):
    """The complete input of a decision."""

    own: OwnFacts
    peers: tuple[PeerFacts, ...]
    processes: tuple[ProcessFacts, ...]
    move_cost: MoveCost  # over a fast link
    policy: str
    nodes: int  # in the cluster, this one included
    limits: Limits = DEFAULT_LIMITS
    peak_load: float = 1.0  # largest load seen so far anywhere

    def link_to(self, node: int) -> LinkSpeed:
        """The link to a node; that of a LAN if the node is not in view."""
        return next((peer.link for peer in self.peers if peer.node == node), LAN)


class MoveTo(msgspec.Struct, frozen=True):
    """Send `pid` to the first of `targets` that has room."""

    pid: int
    targets: tuple[int, ...]
    why: str
    step: str = "load"  # "load" | "memory" | "drain" | "paging"
    gain: float = 0.0  # slowdown-seconds expected to be saved


class Hold(msgspec.Struct, frozen=True):
    """Suspend `pid` for a while, because memory is short and no node has room."""

    pid: int
    seconds: float
    why: str


class Stay(msgspec.Struct, frozen=True):
    """Move nothing. `considered` is the PID of a process that was evaluated and is best left here."""

    why: str
    considered: int = 0


Choice = MoveTo | Hold | Stay
