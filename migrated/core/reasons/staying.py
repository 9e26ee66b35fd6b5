"""Why a process stays where it is.  docs/user/what-moves.md explains the common reasons."""

import enum
from typing import Final

from omprotocol.catalog import Catalog
from omprotocol.errors import MosixError

_START_THERE: Final = "Such a process cannot move; to use another node, log in there and start it."
_MOMENT: Final = "Try again in a moment."
_LATER: Final = "Try again when that has changed."
_PARENT: Final = "Try the parent of all processes involved."
_TOGETHER: Final = "Processes that share memory can only move together, as one process tree."
_CLOSE: Final = "It can move once it has closed that descriptor."
_CLOSE_DEVICE: Final = "It can move once it has closed the device."
_CLOSE_SOCKET: Final = "It can move once it has closed that socket."
_UNMAP_DEVICE: Final = "It can move once it has unmapped and closed the device."
_UNMAP: Final = "It can move once it has unmapped that file."
_DETACH: Final = "Detach the debugger or tracer first."
_CHILD_ENDED: Final = "It can move once process {member} has ended."
NO_SHADOW_STACK: Final = "To do without that protection, start the job with GLIBC_TUNABLES=glibc.cpu.x86_shstk=off."
NO_DEBUGGER_FIFO: Final = (
    "If the FIFO is for a debugger, switch that off: --vgdb=no for Valgrind, DOTNET_EnableDiagnostics=0 for .NET."
)
_NO_IO_URING: Final = "If it can do without one, as Node.js and Julia can, start it with mosrun --no-io-uring."


@enum.unique
class Why(Catalog):
    """The reasons against a move by CRIU."""

    # The process itself.
    SYSTEM = "it is init, a kernel thread, or closed even to root", "", "system"
    ENDED = "it has ended", "", "zombie"
    MAIN_THREAD_ENDED = "its main thread has ended", _START_THERE
    NAMED_MAIN_THREAD_ENDED = "the main thread of {name} has ended", _LATER
    PROXY_CHILD = "it only stands for children that are away with process {parent}", "They move with process {parent}."
    PART_OF_GUEST = (
        "it runs in a jail of openMosix, and moves only with its whole job",
        "Name the job's first process, by its PID at home.",
    )
    TRACED = "traced by process {tracer}", _DETACH
    TRACED_AWAY = "{name} is traced", _DETACH
    CPU_LIMIT = "it has a limit on its CPU time, which each node would count anew", "Start it without ulimit -t."
    LOCKED_DIRECTORY = "it holds a lock on the directory {path}", "It can move once it has released the lock."
    NOTIFIED_DIRECTORY = "it has asked for signals about the directory {path}", "It can move once it has closed that."
    CPU_TIMER = "it has a timer on its CPU time, which each node would count anew", _LATER
    NOT_DUMPABLE = "it is not dumpable, so its memory is not for others to see", _LATER
    LOCKS_FUTURE_MEMORY = "it locks all its future memory (mlockall)", _START_THERE
    REAL_TIME = (
        "it has a real-time scheduling policy",
        "It can move with a normal policy: chrt --other --pid 0 {pid}.",
        "rt_sched",
    )
    SEVERAL_UIDS = "it has several user ids", "It can move once its real, effective and saved user ids are equal."
    CAPABILITIES = "it has capabilities, which a host does not grant to an ordinary user", _START_THERE
    SECCOMP = "seccomp filter", _START_THERE
    LANDLOCK = "confined by Landlock", _START_THERE
    MDWE = "confined by PR_SET_MDWE (no memory that is both writable and executable)", _START_THERE
    USER_DISPATCH = "it uses syscall user dispatch, as Wine does", _START_THERE
    INTERRUPTING_HANDLER = (
        "it has a signal handler without SA_RESTART, which only programs with a known glibc can have on a host, "
        "and the code of {library} is not known",
        _START_THERE,
    )
    STATIC_PIE = (
        "it is a static PIE that is very large or written in Go, so its use of /proc cannot be followed on a host",
        _START_THERE,
    )
    UNHOOKED_POLL = (
        "it polls the input at descriptor {fd}, and a program of its tree without a shared glibc could miss data there",
        _START_THERE,
    )
    SECURITY_LABEL = "confined by a security module ({label})", _START_THERE
    NETWORK_FILTER = (
        "confined by a network filter on its cgroup {group}",
        "The filter would not hold away. Look for IPAddressDeny= and the like in its unit, and in the slices above it.",
    )
    NAMESPACE = "in another {namespaces} namespace", _START_THERE
    CHANGED_ROOT = "changed root directory", _START_THERE
    CHANGED_ROOT_WITH_MOUNTS = "changed root directory, with devices or file systems in it", _START_THERE
    PROGRAM_32_BIT = "32-bit program", _START_THERE
    STARTED_32_BIT = "it runs a 32-bit program", _LATER
    PERSONALITY = "personality {personality}", _START_THERE
    AMX = "it has enabled the processor's AMX tiles", _START_THERE
    REGISTERS_IN_USE = (
        "it has data in registers that the processor of node {node} lacks",
        "Start it with mosrun --portable, and switch AVX-512 off in any other library that it uses.",
    )
    LARGE_RSEQ = (
        "its C library uses a form of restartable sequences (rseq) that the kernel of node {node} lacks",
        "Boot Linux 6.3 or later on that node, or start the job with GLIBC_TUNABLES=glibc.pthread.rseq=0.",
    )
    UNKNOWN_LOADER = "its dynamic loader cannot be adapted to a processor with other registers", _START_THERE
    MPI_RANK = (
        "it is an MPI rank, which can move by itself if the job is started with mosrun --mpi",
        "Start the job with mosrun --mpi.",
    )
    IN_HANDLER = (
        "a signal handler has interrupted code that could not go on with the other node's clock or registers",
        _MOMENT,
    )
    TIMER_PENDING = "it has not yet taken the blocked signal of one of its timers", _MOMENT
    FAULT_PENDING = "its thread {tid} is about to handle a fault", _MOMENT

    # Its relatives and its limits.
    IN_VFORK = "it is in a vfork, with a child that still runs in its parent's memory", _MOMENT, "clone_vm"
    CHILD_IN_VFORK = "a child of it has not yet begun its own program", _MOMENT
    BEING_PLACED = "one of its processes is about to start its program on another node", _MOMENT
    BEING_MOVED = "openMosix is moving, saving or examining it just now", _MOMENT
    ENDING = "one of its processes is about to end", _MOMENT
    ALL_ENDED = "all its processes have ended"
    CHILD_OF_OTHER_USER = "its child process {member} belongs to another user", _CHILD_ENDED
    CHILD_IN_OTHER_GROUP = "its child process {member} is in a group that stays", _PARENT
    CHILD_WITH_OTHER_LIMITS = "its child process {member} has other cgroup limits", _CHILD_ENDED
    CHILD_AWAY = (
        "its child {member} is away itself or on its way",
        "Bring that child home first: migrate {member} home.",
    )
    CHILD_EXIT_SIGNAL = "a child of it was cloned to end without SIGCHLD", "It can move once that child has ended."
    UNREAPED_STATUS = "nobody has asked yet with which status ({status}) its child process {member} has ended", _LATER
    ORPHANS = "it has started {names} in the background, which cannot come along", "It can move once those have ended."
    THREAD_APART = "one of its threads has a {what} of its own", "It can move once that thread has ended."
    SHARED_WITH_PARENT = "it has one {what} with its parent", _START_THERE
    TOO_MANY = "it has {count} {what}, and at most {most} can move", "It can move once it has fewer."
    SHARED_LIMIT = (
        "it shares the {limit} of {group} with process {other}",
        "Try the parent of all processes under that limit.",
    )

    # Memory.
    SHARED_MEMORY = "it shares memory with a process outside its own tree", _TOGETHER, "monkey"
    SHARED_WITHIN_TREE = (
        "it shares {memory} with process {others}",
        "`migrate {ancestor} NODE` moves them together.",
        "monkey",
    )
    SHARED_BEYOND_TREE = (
        "it shares {memory} with process {others}",
        "Processes that share memory can only move together, and the process tree that has them all cannot move.",
        "monkey",
    )
    SYSTEM_V_MEMORY = "it has System V shared memory attached", "It can move once it has detached that.", "monkey"
    MAPPED_DEVICE = "it has the memory of a device mapped", _UNMAP_DEVICE, "mmap_dev"
    NAMED_MAPPED_DEVICE = "it has the device {path} mapped", _UNMAP_DEVICE, "mmap_dev"
    FORKED_MEMORY = (
        "it shares memory since a fork, and a move would make {copies_mib} MiB of copies",
        "Each process comes home with its own copy, so it moves only if its home has room for that.",
    )
    RESERVED_MEMORY = "it has {reserved_gib} GiB of memory mapped, far more than it uses", _START_THERE
    HUGE_PAGES = "it has reserved huge pages (hugetlb) mapped", _START_THERE
    USERFAULTFD = "it has memory that a userfaultfd manages", _START_THERE
    LINUX_AIO = "it uses Linux AIO", _START_THERE
    IO_URING_MAPPED = "it has an io_uring mapped", _NO_IO_URING
    SECRET_MEMORY = "it has secret memory (memfd_secret)", _START_THERE
    SHADOW_STACK = "it has a shadow stack", NO_SHADOW_STACK
    SEALED_MEMORY = "it has sealed memory (mseal)", _START_THERE
    LOCKED_ON_FAULT = "it has memory that is locked on fault", "It can move once it has unlocked that memory."
    PERSISTENT_MEMORY = "it has persistent memory mapped (MAP_SYNC)", _UNMAP
    PROTECTION_KEYS = "it uses memory protection keys", _START_THERE
    UNKNOWN_MAPPING = "it has a mapping of an unknown kind, {name}", _START_THERE
    UNKNOWN_MAPPING_FLAG = "it has a mapping with an unknown flag, {flag}", _START_THERE

    # Files.
    DEVICE = "it has a device open", _CLOSE_DEVICE, "direct_io"
    NAMED_DEVICE = "it has the device {path} open (descriptor {fd})", _CLOSE_DEVICE, "direct_io"
    DESCRIPTOR_LIMIT = (
        "it uses nearly all of the {limit} descriptors that it may have",
        "Raise its limit with prlimit --pid {pid} --nofile.",
    )
    HIGH_DESCRIPTOR = (
        "it has descriptor {fd} open, and only numbers up to {most} can be restored",
        "If it keeps descriptors just below its limit, as Valgrind does, start it after ulimit -Sn 1024.",
    )
    NOT_MOUNTED = "descriptor {fd} is a POSIX message queue, or was opened in another mount namespace", _CLOSE
    TWO_MOUNTS = (
        "it uses one directory or file through two mounts, as with a bind mount",
        "It can move if it uses only one of the two paths.",
    )
    ROOT_DENIED = (
        "root may not access {path} ({file_system})",
        "It can move if root may search the directories on that path and read its programs.",
    )
    SERVER_SILENT = "the server of one of its files does not answer", "Try again when that server answers."
    KERNEL_FILE = "descriptor {fd} is {path}, which another node cannot use", _CLOSE
    KERNEL_DIRECTORY = (
        "its working directory is {path}, which another node cannot use",
        "It can move once it has left it.",
    )
    PATH_TOO_LONG = "it uses a file or directory whose path is too long", "It can move once it has closed or left that."
    KERNEL_FILE_WRITTEN = "descriptor {fd} is {path}, open for writing", _CLOSE
    KERNEL_FILE_LOCKED = "descriptor {fd} is {path}, which it has locked", _CLOSE
    MANY_KERNEL_FILES = "it has more than {limit} files of /sys open", "It can move once it has closed some of them."
    DELETED_TWICE_NAMED = (
        "it has the deleted file {path} open under two names",
        "It can move once it has closed that file.",
    )
    DELETED_TOO_LARGE = (
        "it uses {path}, which is deleted and with {size_mib} MB too large to be copied",
        "It can move once it has closed and unmapped that file.",
    )
    NAME_CHANGED = "one of its files was renamed or replaced just then", _MOMENT
    FILE_RENAMED = "its file {path} was renamed or replaced just then", _MOMENT
    COPY_GOT_OTHER_FILE = "its copy got another file for {path}, which was renamed or replaced just then", _MOMENT
    MAPPED_BY_OTHER = (
        "it reads {path}, which a process that stays has mapped writable",
        "It can move once that process has unmapped the file.",
    )
    OPENED_ANEW = (
        "it writes {path} with O_DIRECT or only through a mapping, so a watcher would take a move for its close",
        "It can move once it has closed and unmapped that file.",
    )
    MAPPED_BELOW_MFS = "it has a file of another node mapped shared", _UNMAP
    MAPPING_UNWATCHED = "it has {path} mapped shared, which cannot be watched ({error})", _UNMAP
    NO_FANOTIFY = "it has a file mapped shared, and this kernel has no fanotify permission events", _UNMAP

    # Anonymous descriptors and inotify.
    UNSUPPORTED_DESCRIPTOR = "descriptor {fd} is {kind}", _CLOSE
    IO_URING = "descriptor {fd} is io_uring", _NO_IO_URING
    PIDFD_OF_OTHER = "descriptor {fd} is the pidfd of process {other}, which stays", _PARENT
    SHARED_EVENTFD = "descriptor {fd} is an eventfd that process {other}, which stays, has as well", _PARENT
    SHARED_INOTIFY = "it shares an inotify instance with process {other}, which stays", _PARENT
    WATCHES_FILES = "descriptor {fd} watches files for changes", _CLOSE
    UNREAD_INOTIFY = "it has inotify events to read first", _MOMENT

    # Pipes and terminals.
    PIPE_BY_PATH = "descriptor {fd} only names a pipe or FIFO (O_PATH)", _CLOSE
    BOTH_PIPE_ENDS = "holds both ends of a pipe that others hold too", _PARENT
    POLLED_PIPE = "descriptor {fd} is a non-blocking or packet-mode pipe that others read too", _PARENT
    FIFO = (
        "has the FIFO {path} open",
        "A pipe made with | can move. If that is the jobserver of GNU make, run make with --jobserver-style=pipe. "
        + NO_DEBUGGER_FIFO,
    )
    CONSOLE = "leads the session of a console", "Move the programs that it starts instead."
    SHARED_MASTER = (
        "holds a terminal that others use: descriptor {fd} is its master",
        "If it has only inherited that descriptor, start it without: COMMAND {fd}>&- in bash. " + _PARENT,
    )
    TERMINAL_NUMBER = "a host cannot give its terminal the name {path}", "Start it on a terminal with a lower number."
    SEVERAL_TERMINALS = "more than one terminal", "It can move once it has closed all terminals but one."
    SESSION_TERMINAL = "holds the terminal of a session", "Move the programs of that session instead."
    OTHER_READER = (
        "process {other} of another session reads its terminal",
        "It can move once that process has stopped reading.",
    )
    WANTS_TERMINAL = (
        "a job was stopped because it wants its terminal in the background",
        "Continue the job in the foreground first.",
    )

    # Sockets.
    CONNECTING = "is making a connection", _MOMENT
    CONNECTIONS_UNSETTLED = "its connections do not settle", _MOMENT
    ABOUT_TO_LISTEN = (
        "it has bound a unix socket, and does not listen at it yet",
        "It can move once it listens or connects, or has closed that socket.",
    )
    UNREADABLE_SOCKET = "it has a socket that may not be inspected", _CLOSE_SOCKET, "socket"
    UNSUPPORTED_SOCKET = "descriptor {fd} is a {kind}", _CLOSE
    UNUSED_PORT = (
        "descriptor {fd} has a TCP port at which it does not listen",
        "It can move once it listens or connects, or has closed that descriptor.",
    )
    SHARED_CONNECTION = "descriptor {fd} is a TCP connection that a process that stays has too", _PARENT
    UNREAD_ON_CONNECTION = "descriptor {fd} is a TCP connection with {what} to read first", _LATER
    PASSES_CREDENTIALS = "descriptor {fd} is a socket that tells who has sent something", _CLOSE
    INPUT_ON_DEMAND = "descriptor {fd} is shared input that a shim has forwarded since a recall", _CLOSE
    PEEK_OFFSET = "descriptor {fd} is a socket with SO_PEEK_OFF", _CLOSE
    PACKET_PAIR = (
        "it has both ends of a connection for packets (SOCK_SEQPACKET)",
        "It can move once it has closed that.",
    )
    ABSTRACT_SELF_CONNECTION = "descriptor {fd} is connected to itself by an abstract name", _CLOSE
    SOCKET_NAME_LOST = "descriptor {fd} is a unix socket that was renamed, or bound by way of .. or a link", _CLOSE
    UNREAD_SELF_CONNECTION = "it does not accept, or read, a connection that it has made with itself", _LATER
    UNIX_DATAGRAMS = "descriptor {fd} is a unix datagram socket, such as syslog(3) uses", _CLOSE
    ABSTRACT_LISTENER = "descriptor {fd} listens at an abstract name", _CLOSE
    DESCRIPTOR_IN_FLIGHT = "a descriptor that was sent to one of its sockets is not received yet", _MOMENT
    SENT_DESCRIPTOR_IN_FLIGHT = "a descriptor that it has sent is not received yet", _MOMENT

    # Semaphores and message queues.
    SYSTEM_V_USER = "it was the last to use a System V {what}", "It can move once that object is removed."
    SEMAPHORE_LIBRARY = "it shares POSIX semaphores, and is not linked dynamically with glibc 2.34 or later", _TOGETHER
    SEMAPHORE_REDIRECTION = "it shares POSIX semaphores, and its C library cannot be redirected ({error})", _TOGETHER
    SEMAPHORE_PIPE = (
        "it shares POSIX semaphores, and a non-blocking or packet-mode pipe that others read too",
        _TOGETHER,
    )
    SEMAPHORE_SECCOMP = (
        "it has installed a seccomp filter, and uses semaphores of its home node",
        "It can still come home.",
    )
    IN_SEMAPHORE_HANDLER = (
        "a signal handler has interrupted its call on a semaphore, which it is about to continue",
        _MOMENT,
    )
    IN_SEMAPHORE_CALL = "it is about to finish a call on a semaphore", _MOMENT

    # CRIU's other failures, in its own words.
    CRIU_TRANSIENT = "{line}", _MOMENT
    CRIU_ERROR = "{line}", ""


LASTING: Final = frozenset(why.code for why in Why if why.advice == _START_THERE)
"""The codes of reasons that nothing but a new start of the program removes."""
EXPLAINING: Final = frozenset({Why.MPI_RANK.code})
"""The codes of reasons that only accompany another one, and whose advice removes that."""
TRANSIENT: Final = frozenset(
    why.code
    for why in (
        Why.CRIU_TRANSIENT,
        Why.NAME_CHANGED,
        Why.FILE_RENAMED,
        Why.COPY_GOT_OTHER_FILE,
    )
)
"""The codes of failures after which the same move is worth another attempt at once."""


def is_transient(error: MosixError) -> bool:
    """Whether a move has failed only because of the moment at which it was made."""
    return any(cause.code in TRANSIENT for cause in error.causes)
