"""What a guest may do: one rule for each system call of x86-64.  Pure.

The list is closed.  A number that it lacks causes a recall, and so does a command of ioctl, fcntl, prctl, arch_prctl or
madvise, or a kind of socket, that it does not name.  `syscall_filter` compiles the jail's seccomp filter from it.
Numbers are from the kernel's arch/x86/entry/syscalls/syscall_64.tbl and include/uapi/.
"""

from collections.abc import Collection
from typing import Final

from migrated.core import ioctl_requests
from migrated.core.inet_options import IPV6, SOCKET, OptionHandling, OptionId, options_with
from migrated.core.recall import Cause
from migrated.core.syscall_rules import (
    GUARDED_READ,
    INPUT_LOOK,
    INT,
    OFFSET_QUESTION,
    OUTPUT_SWITCH,
    SEEK_IN_LOG,
    ByArgument,
    ByOption,
    ByProcess,
    Recall,
    Rule,
    Works,
)
from omprotocol.home_marker import MARKER_PID

FOREIGN: Final = -1
"""Stands for the number of any call of another architecture, which on x86-64 is i386."""
SEMAPHORE_PID: Final = MARKER_PID + 1
"""With getsid(2) of this PID, a guest asks for a call on a semaphore at home."""
PRIVILEGED_PID: Final = MARKER_PID + 2
"""With getsid(2) of this PID, a guest asks to come home because its new program would gain privileges there."""
NO_EXEC_PID: Final = MARKER_PID + 3
"""The same for a new program that has loaded code from a mount that is noexec at home."""
UNHOOKED_PID: Final = MARKER_PID + 4
"""The same for a new program whose calls would be neither hooked nor intercepted."""
STATS_OPTION: Final = "stats"
POLLS_OPTION: Final = "polls"

ANYWHERE: Final = Works.ANYWHERE
AT_HOME: Final = Works.AT_HOME
EMULATED: Final = Works.EMULATED
RECALL: Final = Recall(Cause.SYSTEM_CALL)
_OTHER_OPTION: Final = Recall(Cause.SYSTEM_CALL, "call {call} with {argument}")
_IN_PLACE: Final = Recall(Cause.NAMESPACE)
_NOT_IMPLEMENTED: Final = ANYWHERE
"""The number is reserved, and every kernel answers ENOSYS."""
_NEWER_THAN_HOST: Final = RECALL
"""A host's kernel may lack the call, and no C library does without it then."""
_NUMA_HINT: Final = ANYWHERE
"""Concerns the memory of the node on which the process runs, and changes only its speed."""
_CACHE_HINT: Final = ANYWHERE
"""Concerns only how the node caches or stores a file.  Programs do without it if a kernel or a file system lacks it."""


def _if_any(argument: int, bits: int, then: Rule, otherwise: Rule) -> Rule:
    return ByArgument(argument, {(0,): otherwise}, then, mask=bits)


LESS_PERMITTED: Final = Recall(Cause.PRECAUTION, "take permissions from a directory or a running program")
"""A deputy could not enter, open or become it.  The guest shim lets any other change of a mode or an ACL run."""


def _chmod(mode: int) -> Rule:
    return ByArgument(mode, {(0o500,): AT_HOME}, LESS_PERMITTED, mask=0o500)


_SETXATTR: Final = ByArgument(3, {(4,): LESS_PERMITTED}, AT_HOME, mask=7)
"""An ACL has a header of 4 bytes, and entries of 8."""


# Processes.  The jail's PID namespace has the tree, and no other process of home.


_OUTSIDE: Final = Recall(Cause.NAMESPACE, "call {call} on a process outside its tree")


def _in_tree(argument: int) -> Rule:
    return ByProcess(argument, _OUTSIDE)


def _self_or_tree(argument: int) -> Rule:
    return ByArgument(argument, {(0,): ANYWHERE}, _in_tree(argument))


_PRIO_PROCESS, _IOPRIO_WHO_PROCESS, _PTRACE_TRACEME = 0, 1, 0
_PRIORITY: Final = ByArgument(0, {(_PRIO_PROCESS,): _self_or_tree(1)}, _IN_PLACE)
_IO_PRIORITY: Final = ByArgument(0, {(_IOPRIO_WHO_PROCESS,): _self_or_tree(1)}, _IN_PLACE)
_PTRACE_ATTACH, _PTRACE_SEIZE = 16, 0x4206
_TRACING: Final = Recall(Cause.PRECAUTION, "trace a process")
"""A thread has only one tracer, and every move needs to be that."""
_PTRACE: Final = ByArgument(
    0,
    {
        (_PTRACE_TRACEME,): _TRACING,
        (_PTRACE_ATTACH, _PTRACE_SEIZE): ByProcess(1, _OUTSIDE, _TRACING),
    },
    ANYWHERE,  # any other request fails unless the caller traces the thread already
)
_GETSID: Final = ByArgument(
    0,
    {
        (MARKER_PID,): Recall(Cause.COMMAND),
        (SEMAPHORE_PID,): EMULATED,
        (PRIVILEGED_PID,): Recall(Cause.SYSTEM_CALL, "start a program that gains privileges"),
        (NO_EXEC_PID,): Recall(Cause.SYSTEM_CALL, "load code from a noexec mount"),
        (UNHOOKED_PID,): Recall(
            Cause.SYSTEM_CALL, "start a static PIE or another program whose system calls cannot be followed"
        ),
    },
    _self_or_tree(0),
)
_SCHED_RESET_ON_FORK = 0x4000_0000
_SCHEDULER: Final = ByArgument(
    1,
    {(0, 3, 5): _self_or_tree(0)},  # SCHED_OTHER, SCHED_BATCH, SCHED_IDLE
    Recall(Cause.SYSTEM_CALL, "choose a real-time scheduling policy"),
    mask=INT & ~_SCHED_RESET_ON_FORK,
)
_CLONE_NEW_ANY = 0x7E02_0080
NEW_NAMESPACE: Final = Recall(Cause.SYSTEM_CALL, "create a namespace")
_CLONE_FS_OR_FILES = 0x600
_UNSHARE: Final = _if_any(
    0,
    _CLONE_NEW_ANY,
    NEW_NAMESPACE,
    _if_any(0, _CLONE_FS_OR_FILES, Recall(Cause.PRECAUTION, "unshare its directory or descriptors"), ANYWHERE),
)
AFTER_VFORK: Final = Recall(Cause.PRECAUTION, "call {call} between vfork and execve")
"""Such a child could not be repeated at home.  The guest shim lets the call of any other process run."""
_CLONE_VM, _CLONE_VFORK, _CLONE_PARENT, _CLONE_THREAD = 0x100, 0x4000, 0x8000, 0x10000
_CLONE_TABLES = 0xE00  # CLONE_FS, CLONE_FILES, CLONE_SIGHAND
_A_FORK, _A_VFORK, _A_THREAD = 0, _CLONE_VM | _CLONE_VFORK, _CLONE_VM | _CLONE_TABLES | _CLONE_THREAD
_SHARING_VFORK: Final = Recall(Cause.PRECAUTION, "share more than memory with a child of vfork")
_SHARING_TASK: Final = Recall(Cause.SYSTEM_CALL, "start a task that is neither a thread nor a separate process")
"""No move carries such a task, and it lives until the program ends it.  The leak check of a sanitizer starts one."""
_TASK: Final = ByArgument(
    0,
    {
        (_A_FORK, _A_VFORK, _A_THREAD): ANYWHERE,
        tuple(_A_VFORK | tables for tables in range(0x200, _CLONE_TABLES + 1, 0x200)): _SHARING_VFORK,
    },
    _SHARING_TASK,
    mask=_A_VFORK | _A_THREAD | _CLONE_PARENT,
)
_CLONE: Final = _if_any(0, _CLONE_NEW_ANY, NEW_NAMESPACE, _TASK)
_CLONE3: Final = Recall(Cause.PRECAUTION)
"""Its flags are in memory, which a filter cannot read.  The guest shim reads them, and applies the rule of clone(2)."""
_EXIT: Final = Recall(Cause.PRECAUTION, "end its main thread before the others")
"""Such a process could not be captured.  The guest shim lets any other thread exit; processes use exit_group(2)."""
_SIGACTION: Final = ByArgument(1, {(0,): ANYWHERE}, ByOption(STATS_OPTION, ANYWHERE))
"""A new handler could make intercepted calls fail, unless the process has hooks that repeat them."""
_NEW_PROGRAM: Final = ByOption(STATS_OPTION, ANYWHERE)
"""Tells the guest shim of a program that needs hooks."""
_SECCOMP: Final = Recall(Cause.SECCOMP)
PR_SET_NAME: Final = 15
_PRCTL: Final = ByArgument(
    0,
    {
        (1, 2, 3, 16): ANYWHERE,  # set and get: PDEATHSIG; get: DUMPABLE, NAME
        (PR_SET_NAME,): EMULATED,
        (4,): _if_any(1, INT, ANYWHERE, Recall(Cause.SYSTEM_CALL, "close its memory to others")),  # SET_DUMPABLE
        (7, 8, 23, 24, 27, 28, 38, 39, 47): ANYWHERE,  # KEEPCAPS, CAPBSET, SECUREBITS, NO_NEW_PRIVS, CAP_AMBIENT
        (29, 30, 41, 42): ANYWHERE,  # TIMERSLACK, THP_DISABLE
        (36,): _if_any(1, INT, Recall(Cause.PRECAUTION, "become a subreaper"), ANYWHERE),
        (25, 37, 40, 52, 0x4155_5856): ANYWHERE,  # get only: TSC, CHILD_SUBREAPER, TID_ADDRESS, SPECULATION_CTRL, AUXV
        (13, 34, 66, 68): ANYWHERE,  # get only: TIMING, MCE_KILL, MDWE, MEMORY_MERGE
        (78,): ANYWHERE,  # FUTEX_HASH, which changes only the speed
        (0x5356_4D41,): ANYWHERE,  # SET_VMA, which only names a mapping
        (21, 22): _SECCOMP,
    },
    _OTHER_OPTION,
)
_ARCH_PRCTL: Final = ByArgument(
    0,
    {
        (0x1001, 0x1002, 0x1003, 0x1004): ANYWHERE,  # set and get FS and GS
        (0x1011, 0x1021, 0x1022, 0x3001, 0x5005): ANYWHERE,  # get only: CPUID, XCOMP_SUPP, XCOMP_PERM, CET, SHSTK
        (0x1024, 0x4001, 0x4003): ANYWHERE,  # get only: XCOMP_GUEST_PERM, UNTAG_MASK, MAX_TAG_BITS
        (0x1023,): Recall(Cause.AMX),  # REQ_XCOMP_PERM
        (0x5001,): Recall(Cause.SYSTEM_CALL, "enable a shadow stack"),  # SHSTK_ENABLE, which the loader calls
    },
    _OTHER_OPTION,
)
_KEYRING: Final = Recall(Cause.SYSTEM_CALL, "use a kernel keyring")
_LANDLOCK: Final = Recall(Cause.SYSTEM_CALL, "use Landlock")

_CLOCK_REALTIME_ALARM, _CLOCK_BOOTTIME_ALARM = 8, 9


def _unless_alarm(otherwise: Rule) -> Rule:
    """Such a clock wakes its own machine.  It needs CAP_WAKE_ALARM, which does not count in a user namespace."""
    alarm = Recall(Cause.SYSTEM_CALL, "use a clock that wakes its machine")
    return ByArgument(0, {(_CLOCK_REALTIME_ALARM, _CLOCK_BOOTTIME_ALARM): alarm}, otherwise)


# Memory.

_MAP_SHARED, _MAP_ANONYMOUS, _MAP_HUGETLB, _MFD_HUGETLB, _MCL_FUTURE = 0x1, 0x20, 0x40000, 0x4, 0x2
_HUGE_PAGES: Final = Recall(Cause.SYSTEM_CALL, "use reserved huge pages")
_MMAP: Final = ByArgument(
    3,
    {
        (0, _MAP_ANONYMOUS, _MAP_SHARED | _MAP_ANONYMOUS): ANYWHERE,
        (_MAP_SHARED,): Recall(Cause.MAPPING),  # MAP_SHARED_VALIDATE has that bit, too
    },
    _HUGE_PAGES,
    mask=_MAP_SHARED | _MAP_ANONYMOUS | _MAP_HUGETLB,
)
_MEMFD: Final = _if_any(1, _MFD_HUGETLB, _HUGE_PAGES, ANYWHERE)
_MADVISE: Final = ByArgument(
    2,
    {
        (4, 8, 0, 1, 2, 3): ANYWHERE,  # DONTNEED, FREE, and the patterns of access
        tuple(range(9, 26)): ANYWHERE,  # REMOVE to COLLAPSE
        (102, 103): ANYWHERE,  # GUARD_INSTALL, GUARD_REMOVE
    },
    _OTHER_OPTION,
)
_RLIMIT_CPU, _RLIMIT_CORE = 0, 4
_LIMITS_CPU: Final = Recall(Cause.SYSTEM_CALL, "limit its CPU time")
"""Each kernel counts only the time on its own node."""
_GETRLIMIT: Final = ByArgument(0, {(_RLIMIT_CORE,): EMULATED}, ANYWHERE)
_SETRLIMIT: Final = ByArgument(0, {(_RLIMIT_CPU,): _LIMITS_CPU, (_RLIMIT_CORE,): EMULATED}, ANYWHERE)
_PRLIMIT: Final = ByArgument(
    1,
    {
        (_RLIMIT_CPU,): ByArgument(2, {(0,): _self_or_tree(0)}, _LIMITS_CPU),
        (_RLIMIT_CORE,): ByArgument(0, {(0,): EMULATED}, ByProcess(0, _OUTSIDE, EMULATED)),
    },
    _self_or_tree(0),
)
_TIMER_CREATE: Final = ByArgument(
    0,
    {(0, 1, 7, 8, 9, 11): EMULATED},  # REALTIME, MONOTONIC, BOOTTIME, the two ALARM clocks, TAI
    Recall(Cause.SYSTEM_CALL, "create a timer on CPU time"),
)
_MLOCK_ONFAULT, _MCL_ONFAULT = 0x1, 0x4
_LOCK_LATER: Final = Recall(Cause.SYSTEM_CALL, "lock its future memory")
_MLOCK2: Final = _if_any(2, _MLOCK_ONFAULT, _LOCK_LATER, ANYWHERE)
_MLOCKALL: Final = _if_any(0, _MCL_FUTURE | _MCL_ONFAULT, _LOCK_LATER, ANYWHERE)
_PROTECTION_KEY: Final = Recall(Cause.NAMESPACE, "use a memory protection key")
"""No move carries a key.  One that was allocated at home is still allocated in the deputy."""
_PKEY_MPROTECT: Final = ByArgument(3, {(INT,): ANYWHERE}, _PROTECTION_KEY)  # with the key -1 it is mprotect(2)

_SYSTEM_V: Final = Recall(Cause.SYSTEM_V)

# Files.

_O_ASYNC = 0o20000
_WRITEV: Final = _if_any(2, INT & ~0xF, EMULATED, AT_HOME)
"""FUSE may divide a write of 16 buffers or more, however small they are."""
_STAT: Final = ByOption(STATS_OPTION, AT_HOME)
_STAT_AT: Final = ByOption(STATS_OPTION, AT_HOME)
_POLL: Final = ByOption(POLLS_OPTION, ANYWHERE)
_AIO: Final = Recall(Cause.SYSTEM_CALL, "use Linux AIO")
_SIGNAL_DRIVEN: Final = Recall(Cause.SYSTEM_CALL, "ask for signals about a descriptor")
_FCNTL: Final = ByArgument(
    1,
    {
        (1, 2, 3, 0, 1030): ANYWHERE,  # GETFD, SETFD, GETFL, DUPFD, DUPFD_CLOEXEC
        (4,): _if_any(2, _O_ASYNC, _SIGNAL_DRIVEN, ANYWHERE),  # SETFL
        (5, 36): EMULATED,  # GETLK, OFD_GETLK
        (6, 7): EMULATED,  # SETLK, SETLKW
        (37, 38): Recall(Cause.SYSTEM_CALL, "use an OFD lock"),  # the next move would make the process its owner
        (9, 11, 16): ANYWHERE,  # GETOWN, GETSIG, GETOWN_EX
        (1031, 1032, 1033, 1034): ANYWHERE,  # set and get: PIPE_SZ, SEALS
        (1035, 1036): _CACHE_HINT,  # get and set: RW_HINT
        (8, 10, 15, 1024, 1026): _SIGNAL_DRIVEN,  # SETOWN, SETSIG, SETOWN_EX, SETLEASE, NOTIFY
    },
    _OTHER_OPTION,
)
_OTHER_REQUEST: Final = Recall(Cause.SYSTEM_CALL, "use the ioctl {argument}")
_IOCTL: Final = ByArgument(
    1,
    {
        (*ioctl_requests.OF_DESCRIPTOR, 0x5411): ANYWHERE,  # TIOCOUTQ
        tuple(range(0x5401, 0x540C)): AT_HOME,  # TCGETS to TCFLSH
        (0x802C_542A, 0x402C_542B, 0x402C_542C, 0x402C_542D): AT_HOME,  # TCGETS2 to TCSETSF2
        (0x540F, 0x5429, 0x5413, 0x5414): AT_HOME,  # TIOCGPGRP, TIOCGSID, TIOCGWINSZ, TIOCSWINSZ
        (0x5410, 0x5422): AFTER_VFORK,  # TIOCSPGRP, TIOCNOTTY
        (0x5424,): ANYWHERE,  # TIOCGETD
        (0x540E,): Recall(Cause.PRECAUTION, "take a controlling terminal"),  # TIOCSCTTY
        (0x8004_5430, 0x4004_5431, 0x5441): ANYWHERE,  # for a pseudo-terminal: TIOCGPTN, TIOCSPTLCK, TIOCGPTPEER
        (0x5420, 0x8004_5438, 0x4004_5436): ANYWHERE,  # TIOCPKT, TIOCGPKT, TIOCSIG
        (0x8905, 0x8906, 0x8907, 0x894B): ANYWHERE,  # SIOCATMARK, SIOCGSTAMP, SIOCGSTAMPNS, SIOCOUTQNSD
        (*ioctl_requests.CLONING, *ioctl_requests.ALLOCATING, OFFSET_QUESTION): AT_HOME,
        (OUTPUT_SWITCH, INPUT_LOOK, GUARDED_READ): EMULATED,
        (SEEK_IN_LOG,): Recall(Cause.NAMESPACE, "seek in a log whose offset another process shares"),
        (0x5452,): _SIGNAL_DRIVEN,  # FIOASYNC
    },
    ByArgument(1, {(0x8900,): Recall(Cause.NAMESPACE, "use a network interface")}, _OTHER_REQUEST, mask=0xFF00),
)

# Sockets.  The jail's network namespace reaches others only by TCP and UDP through home.

_AF_UNIX, _AF_INET, _AF_INET6, _AF_NETLINK, _SOCK_STREAM, _SOCK_DGRAM, _SOCK_TYPE = 1, 2, 10, 16, 1, 2, 0xF
_IPPROTO_TCP, _IPPROTO_UDP = 6, 17
_OTHER_SOCKET: Final = Recall(Cause.NAMESPACE, "create a socket other than TCP, UDP or unix")
_SOCK_SEQPACKET = 5
UNIX_SOCKET: Final = ByArgument(
    1,
    {(_SOCK_STREAM, _SOCK_SEQPACKET): AFTER_VFORK},
    Recall(Cause.NAMESPACE, "create a unix datagram socket, as for syslog(3)"),
    mask=_SOCK_TYPE,
)
_SOCKET: Final = ByArgument(
    0,
    {
        (_AF_UNIX,): UNIX_SOCKET,
        (_AF_INET, _AF_INET6): ByArgument(
            1,
            {
                (_SOCK_STREAM,): ByArgument(2, {(0, _IPPROTO_TCP): AFTER_VFORK}, _OTHER_SOCKET),
                (_SOCK_DGRAM,): ByArgument(2, {(0, _IPPROTO_UDP): AFTER_VFORK}, _OTHER_SOCKET),
            },
            _OTHER_SOCKET,
            mask=_SOCK_TYPE,
        ),
        (_AF_NETLINK,): Recall(Cause.NAMESPACE, "ask the kernel by netlink, as for network addresses"),
    },
    _OTHER_SOCKET,
)
PACKET_PAIR: Final = Recall(Cause.SYSTEM_CALL, "create a pair of sockets for packets (SOCK_SEQPACKET)")
"""A return could miss an empty packet.  The guest shim lets the call run if the program is known to send none."""


def unless_packets(otherwise: Rule) -> Rule:
    """The rule of socketpair(2), which is `otherwise` for any other type."""
    return ByArgument(1, {(_SOCK_SEQPACKET,): PACKET_PAIR}, otherwise, mask=_SOCK_TYPE)


_MSG_OOB = 1
_URGENT: Final = Recall(Cause.NAMESPACE, "send urgent data")


def _by_option(action: str, allowed: Collection[OptionId], *emulated: OptionId) -> Rule:
    recall = Recall(Cause.NAMESPACE, action)
    levels: dict[tuple[int, ...], Rule] = {}
    for level in dict.fromkeys(level for level, _ in allowed):
        cases: dict[tuple[int, ...], Rule] = {(number,): EMULATED for at, number in emulated if at == level}
        cases[tuple(number for at, number in allowed if at == level and (at, number) not in emulated)] = AT_HOME
        levels[level,] = ByArgument(2, cases, recall)
    return ByArgument(1, levels, recall)


_SO_PEERCRED, _IPV6_V6ONLY = (SOCKET, 17), (IPV6, 26)
_SETTABLE: Final = options_with(OptionHandling.LOCAL, OptionHandling.FORWARDED, OptionHandling.PASSING)
_READABLE: Final = [
    one for one in options_with(*{*OptionHandling} - {OptionHandling.READ_AT_HOME}) if one != _IPV6_V6ONLY
]
"""CRIU sets IPV6_V6ONLY on every connected socket that it restores."""
FORCED_BUFFERS: Final = ((SOCKET, 32), (SOCKET, 33))
"""SO_SNDBUFFORCE and SO_RCVBUFFORCE, which the guest shim sets for CRIU."""
_SETSOCKOPT: Final = _by_option("set {argument} on a socket", _SETTABLE, *FORCED_BUFFERS)
_GETSOCKOPT: Final = _by_option("read {argument} of a socket", _READABLE, _SO_PEERCRED)

_INOTIFY: Final = Recall(Cause.SYSTEM_CALL, "change what it watches with inotify")
"""Only the deputy's inotify instances collect events during a move."""

TABLE: Final[dict[int, tuple[str, Rule]]] = {
    0: ("read", AT_HOME),
    1: ("write", AT_HOME),
    2: ("open", AT_HOME),
    3: ("close", AT_HOME),
    4: ("stat", _STAT),
    5: ("fstat", _STAT),
    6: ("lstat", _STAT),
    7: ("poll", _POLL),
    8: ("lseek", AT_HOME),
    9: ("mmap", _MMAP),
    10: ("mprotect", ANYWHERE),
    11: ("munmap", ANYWHERE),
    12: ("brk", ANYWHERE),
    13: ("rt_sigaction", _SIGACTION),
    14: ("rt_sigprocmask", ANYWHERE),
    15: ("rt_sigreturn", ANYWHERE),
    16: ("ioctl", _IOCTL),
    17: ("pread64", AT_HOME),
    18: ("pwrite64", AT_HOME),
    19: ("readv", AT_HOME),
    20: ("writev", _WRITEV),
    21: ("access", AT_HOME),
    22: ("pipe", AFTER_VFORK),
    23: ("select", _POLL),
    24: ("sched_yield", ANYWHERE),
    25: ("mremap", ANYWHERE),
    26: ("msync", AT_HOME),
    27: ("mincore", ANYWHERE),
    28: ("madvise", _MADVISE),
    29: ("shmget", _SYSTEM_V),
    30: ("shmat", _SYSTEM_V),
    31: ("shmctl", _SYSTEM_V),
    32: ("dup", ANYWHERE),
    33: ("dup2", ANYWHERE),
    34: ("pause", ANYWHERE),
    35: ("nanosleep", ANYWHERE),
    36: ("getitimer", ANYWHERE),
    37: ("alarm", ANYWHERE),
    38: ("setitimer", ANYWHERE),
    39: ("getpid", ANYWHERE),
    40: ("sendfile", AT_HOME),
    41: ("socket", _SOCKET),
    42: ("connect", EMULATED),
    43: ("accept", AT_HOME),
    44: ("sendto", _if_any(3, _MSG_OOB, _URGENT, AT_HOME)),
    45: ("recvfrom", AT_HOME),
    46: ("sendmsg", _if_any(2, _MSG_OOB, _URGENT, EMULATED)),
    47: ("recvmsg", AT_HOME),
    48: ("shutdown", AT_HOME),
    49: ("bind", EMULATED),
    50: ("listen", EMULATED),
    51: ("getsockname", EMULATED),
    52: ("getpeername", AT_HOME),
    53: ("socketpair", unless_packets(_SOCKET)),
    54: ("setsockopt", _SETSOCKOPT),
    55: ("getsockopt", _GETSOCKOPT),
    56: ("clone", _CLONE),
    57: ("fork", ANYWHERE),
    58: ("vfork", ANYWHERE),
    59: ("execve", AT_HOME),
    60: ("exit", _EXIT),
    61: ("wait4", ANYWHERE),
    62: ("kill", ByProcess(0, EMULATED)),
    63: ("uname", ANYWHERE),
    64: ("semget", _SYSTEM_V),
    65: ("semop", _SYSTEM_V),
    66: ("semctl", _SYSTEM_V),
    67: ("shmdt", ANYWHERE),
    68: ("msgget", _SYSTEM_V),
    69: ("msgsnd", _SYSTEM_V),
    70: ("msgrcv", _SYSTEM_V),
    71: ("msgctl", _SYSTEM_V),
    72: ("fcntl", _FCNTL),
    73: ("flock", EMULATED),
    74: ("fsync", AT_HOME),
    75: ("fdatasync", AT_HOME),
    76: ("truncate", AT_HOME),
    77: ("ftruncate", AT_HOME),
    78: ("getdents", AT_HOME),
    79: ("getcwd", AT_HOME),
    80: ("chdir", AT_HOME),
    81: ("fchdir", AT_HOME),
    82: ("rename", AT_HOME),
    83: ("mkdir", AT_HOME),
    84: ("rmdir", AT_HOME),
    85: ("creat", AT_HOME),
    86: ("link", AT_HOME),
    87: ("unlink", AT_HOME),
    88: ("symlink", AT_HOME),
    89: ("readlink", AT_HOME),
    90: ("chmod", _chmod(1)),
    91: ("fchmod", _chmod(1)),
    92: ("chown", AT_HOME),
    93: ("fchown", AT_HOME),
    94: ("lchown", AT_HOME),
    95: ("umask", ANYWHERE),
    96: ("gettimeofday", ANYWHERE),
    97: ("getrlimit", _GETRLIMIT),
    98: ("getrusage", ANYWHERE),
    99: ("sysinfo", ANYWHERE),
    100: ("times", ANYWHERE),
    101: ("ptrace", _PTRACE),
    102: ("getuid", ANYWHERE),
    103: ("syslog", RECALL),
    104: ("getgid", ANYWHERE),
    105: ("setuid", ANYWHERE),
    106: ("setgid", ANYWHERE),
    107: ("geteuid", ANYWHERE),
    108: ("getegid", ANYWHERE),
    109: ("setpgid", ANYWHERE),
    110: ("getppid", ANYWHERE),
    111: ("getpgrp", ANYWHERE),
    112: ("setsid", ANYWHERE),
    113: ("setreuid", ANYWHERE),
    114: ("setregid", ANYWHERE),
    115: ("getgroups", ANYWHERE),
    116: ("setgroups", ANYWHERE),
    117: ("setresuid", ANYWHERE),
    118: ("getresuid", ANYWHERE),
    119: ("setresgid", ANYWHERE),
    120: ("getresgid", ANYWHERE),
    121: ("getpgid", _self_or_tree(0)),
    122: ("setfsuid", ANYWHERE),
    123: ("setfsgid", ANYWHERE),
    124: ("getsid", _GETSID),
    125: ("capget", ANYWHERE),
    126: ("capset", ANYWHERE),
    127: ("rt_sigpending", ANYWHERE),
    128: ("rt_sigtimedwait", ANYWHERE),
    129: ("rt_sigqueueinfo", EMULATED),
    130: ("rt_sigsuspend", ANYWHERE),
    131: ("sigaltstack", ANYWHERE),
    132: ("utime", AT_HOME),
    133: ("mknod", AT_HOME),
    134: ("uselib", RECALL),
    135: ("personality", ANYWHERE),
    136: ("ustat", RECALL),
    137: ("statfs", AT_HOME),
    138: ("fstatfs", EMULATED),
    139: ("sysfs", ANYWHERE),
    140: ("getpriority", _PRIORITY),
    141: ("setpriority", _PRIORITY),
    142: ("sched_setparam", _self_or_tree(0)),
    143: ("sched_getparam", _self_or_tree(0)),
    144: ("sched_setscheduler", _SCHEDULER),
    145: ("sched_getscheduler", _self_or_tree(0)),
    146: ("sched_get_priority_max", ANYWHERE),
    147: ("sched_get_priority_min", ANYWHERE),
    148: ("sched_rr_get_interval", _self_or_tree(0)),
    149: ("mlock", ANYWHERE),
    150: ("munlock", ANYWHERE),
    151: ("mlockall", _MLOCKALL),
    152: ("munlockall", ANYWHERE),
    153: ("vhangup", _IN_PLACE),
    154: ("modify_ldt", RECALL),
    155: ("pivot_root", _IN_PLACE),
    156: ("_sysctl", _NOT_IMPLEMENTED),
    157: ("prctl", _PRCTL),
    158: ("arch_prctl", _ARCH_PRCTL),
    159: ("adjtimex", RECALL),
    160: ("setrlimit", _SETRLIMIT),
    161: ("chroot", Recall(Cause.PRECAUTION, "change its root directory")),
    162: ("sync", RECALL),
    163: ("acct", _IN_PLACE),
    164: ("settimeofday", RECALL),
    165: ("mount", _IN_PLACE),
    166: ("umount2", _IN_PLACE),
    167: ("swapon", RECALL),
    168: ("swapoff", RECALL),
    169: ("reboot", _IN_PLACE),
    170: ("sethostname", RECALL),
    171: ("setdomainname", RECALL),
    172: ("iopl", RECALL),
    173: ("ioperm", RECALL),
    174: ("create_module", _NOT_IMPLEMENTED),
    175: ("init_module", RECALL),
    176: ("delete_module", RECALL),
    177: ("get_kernel_syms", _NOT_IMPLEMENTED),
    178: ("query_module", _NOT_IMPLEMENTED),
    179: ("quotactl", RECALL),
    180: ("nfsservctl", _NOT_IMPLEMENTED),
    181: ("getpmsg", _NOT_IMPLEMENTED),
    182: ("putpmsg", _NOT_IMPLEMENTED),
    183: ("afs_syscall", _NOT_IMPLEMENTED),
    184: ("tuxcall", _NOT_IMPLEMENTED),
    185: ("security", _NOT_IMPLEMENTED),
    186: ("gettid", ANYWHERE),
    187: ("readahead", AT_HOME),
    188: ("setxattr", _SETXATTR),
    189: ("lsetxattr", _SETXATTR),
    190: ("fsetxattr", _SETXATTR),
    191: ("getxattr", AT_HOME),
    192: ("lgetxattr", AT_HOME),
    193: ("fgetxattr", AT_HOME),
    194: ("listxattr", AT_HOME),
    195: ("llistxattr", AT_HOME),
    196: ("flistxattr", AT_HOME),
    197: ("removexattr", AT_HOME),
    198: ("lremovexattr", AT_HOME),
    199: ("fremovexattr", AT_HOME),
    200: ("tkill", _in_tree(0)),
    201: ("time", ANYWHERE),
    202: ("futex", ANYWHERE),
    203: ("sched_setaffinity", ByArgument(0, {(0,): AFTER_VFORK}, _in_tree(0))),
    204: ("sched_getaffinity", _self_or_tree(0)),
    205: ("set_thread_area", RECALL),
    206: ("io_setup", _AIO),
    207: ("io_destroy", _AIO),
    208: ("io_getevents", _AIO),
    209: ("io_submit", _AIO),
    210: ("io_cancel", _AIO),
    211: ("get_thread_area", RECALL),
    212: ("lookup_dcookie", RECALL),
    213: ("epoll_create", ANYWHERE),
    214: ("epoll_ctl_old", _NOT_IMPLEMENTED),
    215: ("epoll_wait_old", _NOT_IMPLEMENTED),
    216: ("remap_file_pages", RECALL),
    217: ("getdents64", AT_HOME),
    218: ("set_tid_address", _NEW_PROGRAM),
    219: ("restart_syscall", ANYWHERE),
    220: ("semtimedop", _SYSTEM_V),
    221: ("fadvise64", AT_HOME),
    222: ("timer_create", _unless_alarm(_TIMER_CREATE)),
    223: ("timer_settime", ANYWHERE),
    224: ("timer_gettime", ANYWHERE),
    225: ("timer_getoverrun", ANYWHERE),
    226: ("timer_delete", ANYWHERE),
    227: ("clock_settime", RECALL),
    228: ("clock_gettime", ANYWHERE),
    229: ("clock_getres", ANYWHERE),
    230: ("clock_nanosleep", _unless_alarm(ANYWHERE)),
    231: ("exit_group", AT_HOME),
    232: ("epoll_wait", _POLL),
    233: ("epoll_ctl", EMULATED),
    234: ("tgkill", _in_tree(0)),
    235: ("utimes", AT_HOME),
    236: ("vserver", _NOT_IMPLEMENTED),
    237: ("mbind", _NUMA_HINT),
    238: ("set_mempolicy", _NUMA_HINT),
    239: ("get_mempolicy", _NUMA_HINT),
    240: ("mq_open", Recall(Cause.MESSAGE_QUEUE)),
    241: ("mq_unlink", Recall(Cause.MESSAGE_QUEUE)),
    242: ("mq_timedsend", Recall(Cause.MESSAGE_QUEUE)),
    243: ("mq_timedreceive", Recall(Cause.MESSAGE_QUEUE)),
    244: ("mq_notify", Recall(Cause.MESSAGE_QUEUE)),
    245: ("mq_getsetattr", Recall(Cause.MESSAGE_QUEUE)),
    246: ("kexec_load", RECALL),
    247: ("waitid", ANYWHERE),
    248: ("add_key", _KEYRING),
    249: ("request_key", _KEYRING),
    250: ("keyctl", _KEYRING),
    251: ("ioprio_set", _IO_PRIORITY),
    252: ("ioprio_get", _IO_PRIORITY),
    253: ("inotify_init", _INOTIFY),
    254: ("inotify_add_watch", _INOTIFY),
    255: ("inotify_rm_watch", _INOTIFY),
    256: ("migrate_pages", _self_or_tree(0)),
    257: ("openat", AT_HOME),
    258: ("mkdirat", AT_HOME),
    259: ("mknodat", AT_HOME),
    260: ("fchownat", AT_HOME),
    261: ("futimesat", AT_HOME),
    262: ("newfstatat", _STAT_AT),
    263: ("unlinkat", AT_HOME),
    264: ("renameat", AT_HOME),
    265: ("linkat", AT_HOME),
    266: ("symlinkat", AT_HOME),
    267: ("readlinkat", AT_HOME),
    268: ("fchmodat", _chmod(2)),
    269: ("faccessat", AT_HOME),
    270: ("pselect6", _POLL),
    271: ("ppoll", _POLL),
    272: ("unshare", _UNSHARE),
    273: ("set_robust_list", ANYWHERE),
    274: ("get_robust_list", _self_or_tree(0)),
    275: ("splice", AT_HOME),
    276: ("tee", AT_HOME),
    277: ("sync_file_range", AT_HOME),
    278: ("vmsplice", AT_HOME),
    279: ("move_pages", _self_or_tree(0)),
    280: ("utimensat", AT_HOME),
    281: ("epoll_pwait", _POLL),
    282: ("signalfd", ANYWHERE),
    283: ("timerfd_create", _unless_alarm(ANYWHERE)),
    284: ("eventfd", ANYWHERE),
    285: ("fallocate", AT_HOME),
    286: ("timerfd_settime", ANYWHERE),
    287: ("timerfd_gettime", ANYWHERE),
    288: ("accept4", AT_HOME),
    289: ("signalfd4", ANYWHERE),
    290: ("eventfd2", ANYWHERE),
    291: ("epoll_create1", ANYWHERE),
    292: ("dup3", ANYWHERE),
    293: ("pipe2", AFTER_VFORK),
    294: ("inotify_init1", _INOTIFY),
    295: ("preadv", AT_HOME),
    296: ("pwritev", AT_HOME),
    297: ("rt_tgsigqueueinfo", _in_tree(0)),
    298: ("perf_event_open", RECALL),
    299: ("recvmmsg", AT_HOME),
    300: ("fanotify_init", RECALL),
    301: ("fanotify_mark", RECALL),
    302: ("prlimit64", _PRLIMIT),
    303: ("name_to_handle_at", RECALL),
    304: ("open_by_handle_at", RECALL),
    305: ("clock_adjtime", RECALL),
    306: ("syncfs", RECALL),
    307: ("sendmmsg", _if_any(3, _MSG_OOB, _URGENT, EMULATED)),
    308: ("setns", _IN_PLACE),
    309: ("getcpu", ANYWHERE),
    310: ("process_vm_readv", _in_tree(0)),
    311: ("process_vm_writev", _in_tree(0)),
    312: ("kcmp", _IN_PLACE),
    313: ("finit_module", RECALL),
    314: ("sched_setattr", RECALL),
    315: ("sched_getattr", _self_or_tree(0)),
    316: ("renameat2", AT_HOME),
    317: ("seccomp", _SECCOMP),
    318: ("getrandom", ANYWHERE),
    319: ("memfd_create", _MEMFD),
    320: ("kexec_file_load", RECALL),
    321: ("bpf", RECALL),
    322: ("execveat", AT_HOME),
    323: ("userfaultfd", RECALL),
    324: ("membarrier", ANYWHERE),
    325: ("mlock2", _MLOCK2),
    326: ("copy_file_range", AT_HOME),
    327: ("preadv2", AT_HOME),
    328: ("pwritev2", AT_HOME),
    329: ("pkey_mprotect", _PKEY_MPROTECT),
    330: ("pkey_alloc", _PROTECTION_KEY),
    331: ("pkey_free", _PROTECTION_KEY),
    332: ("statx", _STAT),
    333: ("io_pgetevents", _AIO),
    334: ("rseq", ANYWHERE),
    335: ("uretprobe", ANYWHERE),
    336: ("uprobe", ANYWHERE),
    424: ("pidfd_send_signal", ANYWHERE),
    425: ("io_uring_setup", Recall(Cause.IO_URING)),
    426: ("io_uring_enter", Recall(Cause.IO_URING)),
    427: ("io_uring_register", Recall(Cause.IO_URING)),
    428: ("open_tree", _IN_PLACE),
    429: ("move_mount", _IN_PLACE),
    430: ("fsopen", _IN_PLACE),
    431: ("fsconfig", _IN_PLACE),
    432: ("fsmount", _IN_PLACE),
    433: ("fspick", _IN_PLACE),
    434: ("pidfd_open", _in_tree(0)),
    435: ("clone3", _CLONE3),
    436: ("close_range", ANYWHERE),
    437: ("openat2", RECALL),  # its flags are in memory, so its lookup could not be examined
    438: ("pidfd_getfd", ANYWHERE),
    439: ("faccessat2", AT_HOME),
    440: ("process_madvise", ANYWHERE),
    441: ("epoll_pwait2", _POLL),
    442: ("mount_setattr", _IN_PLACE),
    443: ("quotactl_fd", RECALL),
    444: ("landlock_create_ruleset", _LANDLOCK),
    445: ("landlock_add_rule", _LANDLOCK),
    446: ("landlock_restrict_self", _LANDLOCK),
    447: ("memfd_secret", RECALL),
    448: ("process_mrelease", ANYWHERE),
    449: ("futex_waitv", ANYWHERE),
    450: ("set_mempolicy_home_node", _NUMA_HINT),
    451: ("cachestat", _CACHE_HINT),
    452: ("fchmodat2", _chmod(2)),
    453: ("map_shadow_stack", RECALL),
    454: ("futex_wake", RECALL),
    455: ("futex_wait", RECALL),
    456: ("futex_requeue", RECALL),
    457: ("statmount", _IN_PLACE),
    458: ("listmount", _IN_PLACE),
    459: ("lsm_get_self_attr", RECALL),
    460: ("lsm_set_self_attr", RECALL),
    461: ("lsm_list_modules", RECALL),
    462: ("mseal", RECALL),
    463: ("setxattrat", _NEWER_THAN_HOST),
    464: ("getxattrat", _NEWER_THAN_HOST),
    465: ("listxattrat", _NEWER_THAN_HOST),
    466: ("removexattrat", _NEWER_THAN_HOST),
    467: ("open_tree_attr", _IN_PLACE),
    468: ("file_getattr", RECALL),
    469: ("file_setattr", RECALL),
}
"""Number -> the call's name and rule."""
_NUMBERS: Final = {name: number for number, (name, _) in TABLE.items()}


def numbers_of(names: str) -> tuple[int, ...]:
    """The numbers of the calls with these names, which spaces separate."""
    return tuple(_NUMBERS[name] for name in names.split())


def entry_for(number: int) -> tuple[str, Rule]:
    """The name and rule of any system call, listed or not."""
    if number == FOREIGN:
        return "a system call of i386", Recall(Cause.PROGRAM_32_BIT)
    return TABLE.get(number, (f"system call {number}", RECALL))


LOOKUPS: Final = {
    number: positions
    for positions, names in (
        ((0,), "execve open creat stat lstat statfs readlink access chdir truncate mkdir rmdir mknod unlink"),
        ((0,), "chmod chown lchown utime utimes"),
        ((0,), "setxattr lsetxattr getxattr lgetxattr listxattr llistxattr removexattr lremovexattr"),
        ((1,), "symlink execveat openat newfstatat statx readlinkat faccessat faccessat2 mkdirat mknodat unlinkat"),
        ((1,), "fchmodat fchmodat2 fchownat futimesat utimensat"),
        ((2,), "symlinkat"),
        ((0, 1), "rename link"),
        ((1, 3), "renameat renameat2 linkat"),
    )
    for number in numbers_of(names)
}
"""The calls that look up paths on a host, with the positions of those arguments.  With STATS_OPTION they are also
intercepted whenever they come from OWN_CODE, which in Go makes all system calls."""
(FIRST_AT_CALL,) = numbers_of("openat")
"""From this number on, the argument before a path is the directory at which it begins."""
OPEN_FLAGS: Final = dict(zip(numbers_of("open openat"), (1, 2), strict=True))
"""The argument that has the flags of an open.  With STATS_OPTION, one with LARGE_FILE is intercepted from any code."""
