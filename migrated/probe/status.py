"""Facts of one process, read from /proc without touching it.

Parses /proc/PID/{limits,syscall,schedstat,auxv,comm} and the lists of children; `migrated.linux.procfs` parses stat
and status.  It decides nothing.
A process may vanish between two reads; each reader says what it raises then.
Source of the field numbers: proc_pid_stat(5).
"""

import contextlib
import functools
import os
import resource
import struct
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from migrated.core.errors import ProcessGone
from migrated.core.login_rights import is_enforcing
from migrated.core.syscall_table import numbers_of
from migrated.core.watched_threads import WATCHED
from migrated.linux.procfs import TaskPath, read_proc, read_stat_line, status_field, status_fields
from omprotocol.known_programs import UNKNOWN, ProgramProfile, profile_of
from omprotocol.paths import Paths
from omprotocol.proc_stat import ProcStat

_LINE_BYTES = 256
_OPEN_FLAGS_AT: Final = dict(zip(numbers_of("open openat open_by_handle_at"), (1, 2, 2), strict=True))
"""The index of the argument that has the flags."""
_LIMITS = (
    "Max cpu time",
    "Max file size",
    "Max data size",
    "Max stack size",
    "Max core file size",
    "Max resident set",
    "Max processes",
    "Max open files",
    "Max locked memory",
    "Max address space",
    "Max file locks",
    "Max pending signals",
    "Max msgqueue size",
    "Max nice priority",
    "Max realtime priority",
    "Max realtime timeout",
)
_INFINITY = (1 << 64) - 1
_NAMESPACES = ("pid", "mnt", "net", "ipc", "uts", "user")
WORDS_IN_CALL: Final = 9
"""Words in /proc/TID/syscall of a thread that is in a system call."""


class ProcessStatus(msgspec.Struct, frozen=True):
    """The ids, state and resource use of one process.  `start_ticks` tells apart processes with the same PID."""

    pid: int
    start_ticks: int
    comm: str
    state: str
    ppid: int
    pgid: int
    sid: int
    tty_device: int
    foreground_pgid: int
    threads: int
    uids: tuple[int, int, int, int]
    gids: tuple[int, int, int, int]
    groups: tuple[int, ...]
    tracer_pid: int
    seccomp: int
    locked_bytes: int
    shared_bytes: int
    rss_bytes: int
    size_bytes: int
    policy: int
    cpu_ticks: int
    kernel_thread: bool
    swap_bytes: int = 0
    file_bytes: int = 0
    permitted_capabilities: int = 0

    @property
    def memory_bytes(self) -> int:
        """What a move has to copy, and its target to hold: the resident memory, and what is swapped out."""
        return self.rss_bytes + self.swap_bytes

    @property
    def private_bytes(self) -> int:
        """`memory_bytes` without shared memory and files.  It may share these pages with relatives since a fork."""
        return self.memory_bytes - self.shared_bytes - self.file_bytes

    @property
    def uid(self) -> int:
        """The real user id."""
        return self.uids[0]

    @property
    def file_ids(self) -> tuple[int, int]:
        """The user and group whose file access rights the process has or can regain; root's if it can become root."""
        return (0, 0) if 0 in self.uids else (self.uids[3], self.gids[3])

    @property
    def gid(self) -> int:
        """The real group id."""
        return self.gids[0]


class SyscallState(NamedTuple):
    """What /proc/TID/syscall says of a thread.

    `number`: of the system call it is in, or -1.  `registers`, in hexadecimal: the six arguments if it is in a call,
    then the stack pointer and the instruction pointer; none while it runs.
    """

    text: str
    number: int
    registers: tuple[str, ...]

    @property
    def is_running(self) -> bool:
        """Whether the thread is running, in which case nothing else is known."""
        return not self.registers

    @property
    def is_in_call(self) -> bool:
        """Whether it is blocked or stopped in a system call."""
        return 1 + len(self.registers) == WORDS_IN_CALL

    @property
    def arguments(self) -> list[int]:
        """The six arguments of the call; none outside a call."""
        return [int(word, 16) for word in self.registers[:-2]]

    @property
    def open_flags(self) -> int | None:
        """The flags with which the call opens a file; None for any other call, and for openat2."""
        return self.arguments[_OPEN_FLAGS_AT[self.number]] if self.number in _OPEN_FLAGS_AT else None

    @property
    def stack_pointer(self) -> int:
        """The stack pointer.  The thread must not be running."""
        return int(self.registers[-2], 16)

    @property
    def instruction_pointer(self) -> int:
        """The instruction pointer.  The thread must not be running."""
        return int(self.registers[-1], 16)


def read_facts(pid: int) -> ProcessStatus:
    """Read the facts of `pid`.  Raises ProcessGone."""
    try:
        fields = read_stat_line(pid)
        status = status_fields(pid)
    except (FileNotFoundError, ProcessLookupError) as gone:
        raise ProcessGone(pid) from gone
    return ProcessStatus(
        pid=pid,
        start_ticks=fields.start_ticks,
        comm=fields.command,
        state=fields.state,
        ppid=fields.ppid,
        pgid=fields.pgrp,
        sid=fields.session,
        tty_device=fields.tty_nr & 0xFFFFFFFF,
        foreground_pgid=fields.tpgid,
        threads=fields.num_threads,
        uids=_four(status["Uid"]),
        gids=_four(status["Gid"]),
        groups=tuple(int(word) for word in status.get("Groups", "").split()),
        tracer_pid=foreign_tracer(pid, int(status.get("TracerPid", "0"))),
        seccomp=int(status.get("Seccomp", "0")),
        locked_bytes=_kilobytes(status.get("VmLck", "0 kB")),
        shared_bytes=_kilobytes(status.get("RssShmem", "0 kB")),
        rss_bytes=_kilobytes(status.get("VmRSS", "0 kB")),
        size_bytes=_kilobytes(status.get("VmSize", "0 kB")),
        policy=fields.policy,
        cpu_ticks=fields.cpu_ticks,
        kernel_thread="VmSize" not in status and fields.state not in "ZX",
        swap_bytes=_kilobytes(status.get("VmSwap", "0 kB")),
        file_bytes=_kilobytes(status.get("RssFile", "0 kB")),
        permitted_capabilities=int(status["CapPrm"], 16),
    )


def swapped_bytes(pid: int) -> int:
    """The private memory of a process that is swapped out; 0 if it is gone."""
    try:
        return _kilobytes(status_field(pid, "VmSwap") or "0 kB")
    except FileNotFoundError, ProcessLookupError:
        return 0


def foreign_tracer(tid: int, tracer: int) -> int:
    """`tracer`, which is the thread's TracerPid; or 0 if that is a shim that only catches SIGILL."""
    return 0 if not tracer or tid in WATCHED or sigill_tracer_of(tid) == tracer else tracer


def sigill_tracer_of(pid: int) -> int:
    """The shim that traces this process at home to catch SIGILL, or 0.  See `migrated.processors.at_home`."""
    with contextlib.suppress(OSError, ValueError):
        tracer = os.readlink(Paths.from_environment().traced_dir / str(pid))
        return int(tracer) if tracer == status_field(pid, "TracerPid") else 0  # a shim that was killed leaves its links
    return 0


def confining_label(pid: int) -> str:
    """The AppArmor profile or SELinux context that confines a thread of `pid` and not the caller; else ""."""
    labels = {label.strip("\0\n") for label in read_of_threads(pid, "attr/current")}
    return min((label for label in labels if is_enforcing(label) and label != security_label("self")), default="")


def security_label(task: TaskPath) -> str:
    """The task's AppArmor profile or SELinux context."""
    with contextlib.suppress(OSError):  # no security module has labels
        return read_proc(task, "attr/current", 256).decode(errors="replace").strip("\0\n")
    return "unconfined"


def state_of(pid: int) -> str:
    """The state letter that ps shows for the process; "X" if it is gone."""
    try:
        return stat_fields(pid).state
    except ProcessGone:
        return "X"


def parent_of(pid: int) -> int:
    """The PID of the process's parent.  Raises ProcessGone."""
    return stat_fields(pid).ppid


def is_computing(pid: int) -> bool:
    """Whether the process has a single thread, and that thread is running or runnable."""
    try:
        fields = stat_fields(pid)
    except ProcessGone:
        return False
    return fields.state == "R" and fields.num_threads == 1


def namespaces(pid: int | str) -> dict[str, int]:
    """Inode numbers of the process's namespaces, by name.  Raises ProcessGone."""
    try:
        return {name: os.stat(f"/proc/{pid}/ns/{name}").st_ino for name in _NAMESPACES}
    except (FileNotFoundError, ProcessLookupError) as gone:
        raise ProcessGone(int(pid) if str(pid).isdigit() else 0) from gone


def read_of_threads(pid: int, name: str) -> Iterator[str]:
    """The content of the /proc file `name` for each thread of the process, skipping threads that have ended."""
    with contextlib.suppress(OSError):
        for tid in os.listdir(f"/proc/{pid}/task"):
            with contextlib.suppress(OSError), open(f"/proc/{pid}/task/{tid}/{name}", "rb", buffering=0) as file:
                yield file.read().decode(errors="replace")


def children_or_empty(pid: int) -> list[int]:
    """Like `children`, but unsorted, and empty if the process has ended."""
    return [int(word) for listed in read_of_threads(pid, "children") for word in listed.split()]


def children_of_thread(tid: int) -> list[int]:
    """The children of one thread, zombies included.  Raises OSError."""
    return [int(word) for word in read_proc(f"{tid}/task/{tid}", "children").split()]


def children(pid: int) -> list[int]:
    """PIDs whose parent is `pid` (zombies included), in ascending order.  Raises ProcessGone."""
    return sorted(parent_threads(pid))


def parent_threads(pid: int) -> dict[int, int]:
    """For each child of `pid`, the thread that is its parent.  Raises ProcessGone."""
    found: dict[int, int] = {}
    try:
        threads = os.listdir(f"/proc/{pid}/task")
    except (FileNotFoundError, ProcessLookupError) as gone:
        raise ProcessGone(pid) from gone
    for tid in threads:
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # a thread may end, the process goes on
            found |= dict.fromkeys(map(int, read_proc(pid, f"task/{tid}/children").split()), int(tid))
    return found


def descendants(pid: int) -> list[int]:
    """Children, their children and so on, zombies included, parents before their children.  Raises ProcessGone."""
    found = children(pid)
    for each in found:  # grows while it is walked
        with contextlib.suppress(ProcessGone):
            found += children(each)
    return found


def layout_of(pid: int) -> tuple[int, ...]:
    """Addresses of code, stack and arguments, which an exec picks anew and a fork keeps.  Raises ProcessGone."""
    fields = stat_fields(pid)
    return fields.startcode, fields.startstack, fields.arg_start


def personality_of(pid: int) -> int:
    """The execution domain and its flags.  Raises ProcessGone, PermissionError."""
    try:
        return int(read_proc(pid, "personality", _LINE_BYTES), 16)
    except (FileNotFoundError, ProcessLookupError) as gone:
        raise ProcessGone(pid) from gone


def is_32_bit(pid: int) -> bool:
    """Whether the process runs a 32-bit program, judged by the word size of its auxiliary vector.  Raises OSError."""
    return bool(int.from_bytes(read_auxv(pid)[:8], "little") >> 32)


def read_profile(tid: int) -> ProgramProfile:
    """What is known about the program that the thread runs; nothing if it has ended."""
    try:
        return profile_of(os.readlink(f"/proc/{tid}/exe"))
    except OSError:
        return UNKNOWN


def read_auxv(pid: int) -> bytes:
    """The auxiliary vector that the process got at execve(2).  Raises OSError."""
    return read_proc(pid, "auxv")


def auxv_value(pid: int, kind: int) -> int:
    """One AT_ entry of a 64-bit process's auxiliary vector; 0 if there is none.  Raises OSError."""
    entries: dict[int, int] = dict(struct.iter_unpack("=QQ", read_auxv(pid)))
    return entries.get(kind, 0)


def read_comm(task: TaskPath) -> bytes:
    """The name of a process or thread.  Raises OSError."""
    return read_proc(task, "comm", _LINE_BYTES).rstrip(b"\n")


def read_schedstat(task: TaskPath) -> tuple[int, ...]:
    """Nanoseconds on a processor, nanoseconds in a run queue, and time slices; 0 if not counted.  Raises OSError."""
    return tuple(map(int, read_proc(task, "schedstat", _LINE_BYTES).split()))


def read_syscall(task: TaskPath) -> SyscallState:
    """The system call that a thread is in.  Raises OSError."""
    text = read_proc(task, "syscall", _LINE_BYTES).decode()
    words = text.split()
    return SyscallState(text, int(words[0]) if len(words) > 1 else -1, tuple(words[1:]))


def syscalls_of_threads(pid: int) -> Iterator[tuple[int, SyscallState]]:
    """Thread id and `read_syscall` of each thread of the process; those that cannot be read are left out."""
    with contextlib.suppress(OSError):
        for tid in os.listdir(f"/proc/{pid}/task"):
            with contextlib.suppress(OSError):
                yield int(tid), read_syscall(f"{pid}/task/{tid}")


def read_rlimits(pid: int, numbers: Iterable[int] = range(len(_LIMITS))) -> dict[int, tuple[int, int]]:
    """RLIMIT_ number -> (soft, hard), for these numbers; empty for a process that is exiting.  Raises OSError."""
    limits = _parse_rlimits(read_proc(pid, "limits"))
    return {number: limits[number] for number in numbers if number in limits}


def limits_cpu_time(rlimits: Mapping[int, tuple[int, int]]) -> bool:
    """Whether this result of `read_rlimits` has a limit on CPU time."""
    return rlimits.get(resource.RLIMIT_CPU, (_INFINITY,))[0] != _INFINITY


@functools.lru_cache(maxsize=8)
def _parse_rlimits(content: bytes) -> Mapping[int, tuple[int, int]]:
    """Cached, because most processes have the same."""
    text, found = content.decode(), {}
    for number, name in enumerate(_LIMITS):
        if words := text.partition(f"\n{name} ")[2].split(None, 2)[:2]:
            soft, hard = (_INFINITY if word == "unlimited" else int(word) for word in words)
            found[number] = soft, hard
    return found


def read_lines(path: str) -> list[str]:
    """The lines of a /proc file that contains paths, which may hold any byte except a newline.  Raises OSError."""
    with open(path, "rb", buffering=0) as file:
        return os.fsdecode(file.read()).split("\n")[:-1]


def boot_id() -> str:
    """The kernel's id of this boot; changes with every start of the machine."""
    return Path("/proc/sys/kernel/random/boot_id").read_text().strip()


def stat_fields(pid: int) -> ProcStat:
    """The fields of /proc/PID/stat.  Raises ProcessGone.

    Must stay cheap: shims call it several times a second for as long as a process is away.
    """
    try:
        return read_stat_line(pid)
    except (FileNotFoundError, ProcessLookupError) as gone:
        raise ProcessGone(pid) from gone


def _four(text: str) -> tuple[int, int, int, int]:
    first, second, third, fourth = (int(word) for word in text.split())
    return first, second, third, fourth


def _kilobytes(text: str) -> int:
    return int(text.split()[0]) * 1024


def is_stop_told(stat: ProcStat) -> bool:
    """Whether a process with these `stat_fields` is stopped and wait(2) has reported that to its parent.

    Until then, its exit code field holds the stop signal.
    """
    return stat.state == "T" and stat.exit_code == 0
