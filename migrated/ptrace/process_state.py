"""Everything of a body but its memory, as it travels home.

Plain data; encoded as msgpack. Thread ids and descriptors are numbers as the body sees them.
"""

from __future__ import annotations

import msgspec

from migrated.core.msgpack_paths import decode, encode
from migrated.probe.forked_memory import ForkedMemory
from migrated.probe.maps import Mapping
from migrated.ptrace.capabilities import Rights
from migrated.ptrace.madvise import MemoryWishes


class ThreadState(msgspec.Struct, array_like=True):
    """One thread. `registers`: struct user_regs_struct; `alternate_stack`: stack_t; `pending`: siginfo each;
    `death_signal`: what it gets when its parent ends.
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
    rights: Rights
    death_signal: int
    personality: int
    nice: int


class TimerDescriptor(msgspec.Struct, array_like=True):
    """A timerfd: `ticks` that nobody has read yet, and how it must be armed: `flags` of timerfd_settime(2), time
    left and interval in ns.
    """

    ticks: int
    flags: int
    left_ns: int
    interval_ns: int


class OpenFile(msgspec.Struct, array_like=True):
    """One descriptor. `kind`: file, directory, device, tty, pipe, socket, anonymous; `twin`: the lowest descriptor
    of the same open file description; `details`: what else tells whether two event descriptors are alike;
    `inode`: its number, for a file the same at home and through MFS; `timer`: for a timerfd; `shared`: as `twin`
    within a family of several, with the PID.  Found at home: `is_parted`, see shared_files.mark_parted; `is_served`,
    whether the file is known to be home's of that `inode`.
    """

    fd: int
    link: str
    kind: str
    flags: int
    offset: int
    twin: int
    details: list[str]
    inode: int = 0
    timer: TimerDescriptor | None = None
    shared: tuple[int, int] | None = None
    is_parted: bool = False
    is_served: bool = False


class Timer(msgspec.Struct, array_like=True):
    """A POSIX timer as it must be armed: `setting` is struct itimerspec."""

    number: int
    clock: int
    notify: int
    signo: int
    value: int
    tid: int
    setting: bytes


class Program(msgspec.Struct, array_like=True):
    """What execve(2) has left with the kernel.  `bounds`: those of struct prctl_mm_map but for the break; `vector`: the
    auxiliary one; `versions`: size and time of change (ns) of each file whose code is mapped, by name.
    """

    path: str
    bounds: list[int]
    vector: bytes
    versions: dict[str, tuple[int, int]]


class Kin(msgspec.Struct, array_like=True):
    """Where a process stands among others.  `exit_signal`: what its parent gets when it ends; `is_stop_told`:
    it is stopped, and its parent has waited for that.
    """

    parent: int
    group: int
    session: int
    has_terminal: bool
    is_stop_told: bool
    exit_signal: int


class BodyState(msgspec.Struct):
    """A stopped process without its memory.  `filters`: how many seccomp filters its threads have at most;
    `confined`: what it has shut itself off from; `ceilings`: hard limits of its node, by RLIMIT_ number; `kin`: for
    the head of a family, of all of that by PID, also of those that have ended; `stop_signal`: what has stopped it;
    `vdso`: the content of the mapping of that name, empty from a release that sends only its SHA-256, `vdso_digest`;
    `forked`: for the head of a family, of all of that.
    """

    pid: int
    threads: list[ThreadState]
    mappings: list[Mapping]
    vdso_digest: bytes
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
    kin: dict[int, Kin] = {}
    wishes: MemoryWishes = MemoryWishes()
    vdso: bytes = b""
    forked: ForkedMemory = ForkedMemory()


_DECODER = msgspec.msgpack.Decoder(BodyState)


def encode_state(state: BodyState) -> bytes:
    """Encode for the wire."""
    return encode(state)


def decode_state(data: bytes) -> BodyState:
    """Decode what another node sent. Raises as any_names.decode does."""
    return decode(data, _DECODER)
