"""The state of a body, except its memory, as it is sent home for a restore in place.

Plain data, encoded as msgpack. Thread IDs and descriptor numbers are those that the body sees.
"""

import msgspec

from migrated.core.msgpack_paths import decode, encode
from migrated.probe.fd_kinds import ReportedKind
from migrated.probe.forked_memory import ForkedMemory
from migrated.probe.maps import Mapping
from migrated.ptrace.capabilities import ThreadCredentials
from migrated.ptrace.madvise import MemorySettings


class ThreadState(msgspec.Struct, array_like=True):
    """The state of one thread.

    `registers`: struct user_regs_struct. `alternate_stack`: stack_t. `pending`: one siginfo per pending signal.
    `death_signal`: the signal it receives when its parent exits.
    """

    tid: int
    name: bytes
    registers: bytes
    xstate: bytes
    mask: int
    rseq: tuple[int, int, int]
    alternate_stack: bytes
    robust_list: tuple[int, int]
    clear_tid: int
    pending: list[bytes]
    rights: ThreadCredentials
    death_signal: int
    personality: int
    nice: int | None  # None: a restore in place leaves the deputy's
    xsave_layout: tuple[tuple[int, int, int], ...] = ()  # of `xstate`


class TimerDescriptor(msgspec.Struct, array_like=True):
    """The state of a timerfd: unread expirations (`ticks`), timerfd_settime(2) flags, time left and interval."""

    ticks: int
    flags: int
    left_ns: int
    interval_ns: int


class DisplacedWatch(msgspec.Struct, array_like=True):
    """An entry of an epoll set whose number `fd` no longer refers to the watched file.

    `holder`: the (PID, fd) that does, with PID 0 for a file in flight.  None if the tree no longer has the file.
    """

    fd: int
    events: int
    data: int
    holder: tuple[int, int] | None


class OpenFile(msgspec.Struct, array_like=True):
    """One open descriptor.

    `twin`: the lowest descriptor of the process with the same open file description. `shared`: the first such (PID, fd)
    in a tree of several processes. `details`: fdinfo lines by which two event descriptors are compared. `inode`: the
    inode number, which for a file is the same at home and through MFS. `timer`: set for a timerfd.
    `displaced`: see inplace/displaced_watches.py.

    Filled in at home: `is_parted`, the descriptor no longer shares the description that it shares at home (see
    inplace/shared_descriptions.py); `is_served`, the file is known to be home's file with that `inode`; `keeps_offset`,
    the offset at home is right, and other processes may move it at any time.
    """

    fd: int
    link: str
    kind: ReportedKind
    flags: int
    offset: int
    twin: int
    details: list[str]
    inode: int = 0
    timer: TimerDescriptor | None = None
    shared: tuple[int, int] | None = None
    is_parted: bool = False
    is_served: bool = False
    displaced: list[DisplacedWatch] = []
    keeps_offset: bool = False


class Timer(msgspec.Struct, array_like=True):
    """A POSIX timer as it must be armed: `setting` is struct itimerspec.

    `late_ns`: if not 0, it has expired so long ago, and its signal is still pending (see timer_overruns.py).
    """

    number: int
    clock: int
    notify: int
    signo: int
    value: int
    tid: int
    setting: bytes
    late_ns: int = 0


class Program(msgspec.Struct, array_like=True):
    """What the kernel recorded about the program at execve(2).

    `bounds`: the addresses of struct prctl_mm_map, except `brk`. `vector`: the auxiliary vector. `versions`: path ->
    (size, mtime in ns) of each file mapped as code.
    """

    path: str
    bounds: list[int]
    vector: bytes
    versions: dict[str, tuple[int, int]]


class ProcessRelations(msgspec.Struct, array_like=True):
    """The parent, process group and session of a process.

    `exit_signal`: the signal its parent receives when it exits. `is_stop_told`: it is stopped, and its parent has
    collected that with wait(2). `new_terminal` is set at home: the path there of a controlling terminal that the
    process, a session leader, has got while away.
    """

    parent: int
    group: int
    session: int
    has_terminal: bool
    is_stop_told: bool
    exit_signal: int
    new_terminal: str = ""


class BodyState(msgspec.Struct):
    """The state of a stopped process, except its memory.

    `filters`: the largest number of seccomp filters of any thread. `confined`: descriptions of the restrictions it has
    put on itself. `ceilings`: the hard limits of its host, by RLIMIT_ number. `stop_signal`: the signal that stopped
    it, or 0. `vdso`: the content of its vdso.

    `kin` (by PID, zombies included) and `forked` are set for the root only, and describe the whole tree.
    """

    pid: int
    threads: list[ThreadState]
    mappings: list[Mapping]
    brk: int
    actions: dict[int, bytes]
    interval_timers: list[bytes]
    timers: list[Timer]
    pending: list[bytes]
    files: list[OpenFile]
    cwd: str
    umask: int
    limits: dict[int, tuple[int, int]]
    dumpable: int
    is_subreaper: int
    program: Program
    locked: list[tuple[int, int]] = []
    guards: list[tuple[int, int]] = []
    filters: int = 0
    stop_signal: int = 0
    confined: list[str] = []
    ceilings: dict[int, int] = {}
    kin: dict[int, ProcessRelations] = {}
    wishes: MemorySettings = MemorySettings()
    vdso: bytes = b""
    forked: ForkedMemory = ForkedMemory()
    root: str = "/"
    vdso_digest: bytes = b""
    """Only a home shim of PREVIOUS_PROTOCOL reads it."""


_DECODER = msgspec.msgpack.Decoder(BodyState)


def encode_state(state: BodyState) -> bytes:
    """Encode a body's state for sending to another node."""
    return encode(state)


def decode_state(data: bytes) -> BodyState:
    """Decode a state sent by another node. Raises as `core.msgpack_paths.decode` does."""
    return decode(data, _DECODER)
