"""Why the balancer leaves a process where it is, and what its user can do about that."""

import enum
from typing import Final

from omprotocol.catalog import Catalog
from omprotocol.no_remedy import CLUSTER_FULL, LEAVE_SINGLY, NOT_NEEDED, PASSING

MORE_WORK: Final = "Give each run more work."
FEWER_CALLS: Final = "Let it compute more for each time that it uses a file, a pipe or a socket."
MORE_AT_ONCE: Final = "Run more of them at once."
FEWER_AT_ONCE: Final = "Run fewer of them at once."
MORE_NODES: Final = "Allow it more nodes. If only those have AVX-512, start it with mosrun --portable."
PORTABLE_BUILD: Final = "Build it for a processor that all nodes have, or start it with mosrun --portable."
FREE_MEMORY: Final = "Free some memory on the other nodes."
FASTER_LINK: Final = "Give that node a faster link, or give each run more work."
ADMINISTRATOR: Final = "Only an administrator can change that."
DOCTOR: Final = "Ask an administrator to run mosctl doctor."


@enum.unique
class NotMoved(Catalog):
    """The reasons against a move that would be possible."""

    # Settings.
    LOCKED = (
        "it is locked (by mosrun -L, nomig, runon, runhome or its lock file)",
        "Start the command with mosrun -l to let it move.",
    )
    STAY = "automatic migration from this node is off (stay)", ADMINISTRATOR
    LSTAY = "local processes stay here (lstay)", ADMINISTRATOR
    NODE_STOPPED = "openMosix is stopped on this node (mosctl start)", ADMINISTRATOR
    NOT_AUTOMATIC = "automatic migration is off ([balancing] automatic in openmosix.toml)", ADMINISTRATOR
    NO_BALANCING = "balancing is off", ADMINISTRATOR
    ONLY_PLACEMENT = "processes stay where they started", ADMINISTRATOR
    DRAINED = "this node is being drained, and no process that is left can go", ADMINISTRATOR

    # The process.
    IDLE = "it is not using the CPU, and the balancer moves only busy processes", NOT_NEEDED
    SUSPENDED = "it is suspended until memory is free", FEWER_AT_ONCE
    JUST_ARRIVED = "it came {here_s} s ago and rests {rest_s} s more", PASSING
    RECALLED = "it was brought home and stays for {rest_s} s more", "Remove the cause for which it came home."
    MOVE_FAILED = "a move of it failed {when}: {error}", DOCTOR
    ENDS_SOON = "it is a compiler that will probably end soon", NOT_NEEDED
    WITH_CHILDREN = "it has children, which move one by one", NOT_NEEDED
    CHILD_LEFT_ALONE = (
        "its descendant {pid} would move with it, but {why}",
        "Start that process apart from the job.",
    )
    NEW_SHARED_MEMORY = (
        "its processes pass data in new files of /dev/shm, which is slow on another node",
        "Let them reuse their shared memory, or load the data in the main process.",
    )
    CHILD_OF_GUEST = "it is a descendant of a guest, and moves only together with that guest", NOT_NEEDED

    # A young process.
    TOO_SHORT = "it has run too briefly for a move to pay", MORE_WORK
    STARTING_WORKER = "it is a pool's worker that is still starting", PASSING
    IMPORTING = "it is still importing modules, which is slow on another node", PASSING
    LOADING = "it is still loading its libraries or its data", PASSING
    STARTING_STAGE = "it is a stage of a pipeline that is still starting", PASSING
    PLACED_INSTEAD = "it has used little CPU time, and such programs are started on other nodes instead", NOT_NEEDED
    NOT_SURVEYED = "the balancer has not examined it yet", PASSING

    # The nodes.
    OWN_PROCESSOR = "it has a processor to itself here, and a move would not speed it up enough", MORE_AT_ONCE
    NONE_BUSY = "no process is busy here", NOT_NEEDED
    OTHERS_MOVING = "other processes are being moved first", PASSING
    OTHER_CHOSEN = "process {pid} {action} ({why})", PASSING
    NO_LOADS = "no other node reports its load", DOCTOR
    NODE_SILENT = "node {node} is down or does not report its load", DOCTOR
    # `explain` gives these two the advice of an `Unfit`.
    NODE_UNFIT = "node {node}: {why}", DOCTOR
    NODES_UNFIT = "no other node can take it ({why})", DOCTOR
    NODES_REFUSED = "{refusals}", PASSING

    # The policies.
    NODES_BUSY = "no other node has clearly more CPU time to spare", CLUSTER_FULL
    DOES_NOT_PAY = "a move would cost more time than it saves", MORE_WORK
    NONE_LESS_LOADED = "no node is known to be less loaded", CLUSTER_FULL
    NONE_DUE = "no process has run for a second since it was last considered", MORE_WORK
    BEST_HERE = "the process chosen is best off here", CLUSTER_FULL
    NO_LOWER_COST = "no move lowers the sum of the opportunity costs", CLUSTER_FULL


@enum.unique
class Unfit(Catalog):
    """The reasons for which a node cannot take a process.  Those that its user can remove come first."""

    NODE_NOT_ALLOWED = "not among the nodes its user allowed", MORE_NODES
    NODE_LACKS_INSTRUCTION = "it lacks an instruction that the process uses", PORTABLE_BUILD
    NODE_LACKS_ASKED_CPUS = (
        "it has fewer than the {cpus} processors that the job has asked for",
        "Ask for fewer processors for each job.",
    )
    NODE_LACKS_ASKED_MEMORY = (
        "too little memory free for the {size_mb} MB that the job has asked for",
        "Ask for less memory for each job, or free some on the other nodes.",
    )
    NODE_LACKS_MEMORY = "too little memory free", FREE_MEMORY
    NODE_FAR = "its link is slow, and the process is too young for a move of {move_s} s", FASTER_LINK
    NODE_JUST_LEFT = "the process was there a moment ago", PASSING
    NODE_CLOSED = "{why}", "Wait until that node takes guests again. mosctl nodes shows its state."
    NODE_INCOMPATIBLE = "{incompatible}", DOCTOR
    NODE_STALLED = "a move of this program to it has made no progress lately", DOCTOR
    NODE_DISTRUSTED = "distrusted: {why}", DOCTOR
    NODE_NOT_HEARD = "last heard of {age_s} s ago", DOCTOR


@enum.unique
class RanSlower(Catalog):
    """The reasons for which the balancer brings a process home."""

    SLOWER_BY_CALLS = (
        "it ran slower on node {node}, where it lost {loss_s} s per second of CPU time,"
        " asleep or in calls served at home",
        FEWER_CALLS,
    )
    SLOWER_BY_LOAD = "it ran slower on node {node}, where it had to wait for a processor", CLUSTER_FULL
    SLOWER_BY_LOCKS = "it ran slower on node {node}, where it waited for its pool's locks", FEWER_CALLS
    SLOWER_BY_TASKS = (
        "it ran slower on node {node}: it did the work of {computed} processors there,"
        " and passing its tasks and results cost its pool {cost} processors at home",
        FEWER_CALLS,
    )


@enum.unique
class StartsHere(Catalog):
    """The reasons against starting a program on another node that lie in the settings, the loads or earlier runs."""

    PLACEMENT_OFF = "place_at_exec is off in openmosix.toml", ADMINISTRATOR
    NOTHING_LEAVES = "the balancer moves no process of this node", ADMINISTRATOR
    TOO_MANY_RULES = (
        "more than {count} processes have settings of their own",
        "Set the lock or the nodes once, on their common parent.",
    )

    HOME_HAD_ROOM = "home had a free processor", MORE_AT_ONCE
    NEWLY_CROWDED = "home had only just run out of free processors", PASSING
    OLD_LOADS = "the loads of the other nodes were out of date, as happens on an overloaded home", FEWER_AT_ONCE
    NO_HOSTS = "no other node accepted programs", DOCTOR
    NO_HOSTS_NOW = "no other node accepts programs", DOCTOR

    # These follow "each other node".
    HOSTS_NOT_ALLOWED = "was not among those that it may use", MORE_NODES
    HOSTS_FAILED = "had just failed to start a program", DOCTOR
    HOSTS_LACK_MEMORY = "had too little free memory for it", FREE_MEMORY
    HOSTS_TOO_FAR = "was too slow to reach for such runs", FASTER_LINK
    HOSTS_BUSY = "was too busy or too slow", CLUSTER_FULL

    NOT_LEARNED = "it used too little CPU time for a move, and was not known to be worth starting elsewhere", MORE_WORK
    BRIEF_RUNS = "its runs use only {cpu_ms} ms of CPU time", MORE_WORK
    SLOW_RUNS = "its runs wait more on another node than at home", FEWER_CALLS
    STREAMING = "it passes much data through a pipeline, whose stages move only together", FEWER_CALLS
    PARALLEL = "it runs several busy processes at once", LEAVE_SINGLY
    LAUNCHER = "it mostly waits for a child, which is started on other nodes instead", NOT_NEEDED
