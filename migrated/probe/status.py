"""Facts of one process, read from /proc without touching it.

Owns the parsing of /proc/PID/{stat,status,limits,ns,cgroup}.  It never decides anything: `reasons.py` does.
A process may vanish between two reads; every reader then raises ProcessVanished.
Source of the field numbers: proc_pid_stat(5).
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

import msgspec

from omprotocol.errors import MosixError

_STAT_BYTES = 4096
_NAMESPACES = ("pid", "mnt", "net", "ipc", "uts", "user")
EXIT_SIGNAL, EXIT_CODE = 35, 49
"""Fields 38 and 52 of proc_pid_stat(5), counted from the state."""


class ProcessVanished(MosixError):
    """The process ended while it was looked at."""

    def __init__(self, pid: int) -> None:
        super().__init__("no-such-process", f"No such process ({pid}).", 255)


class ProcessFacts(msgspec.Struct, frozen=True):
    """Identity and class of one process.  `start_ticks` makes a reused PID distinguishable."""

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

    @property
    def uid(self) -> int:
        """The real user id."""
        return self.uids[0]

    @property
    def file_ids(self) -> tuple[int, int]:
        """User and group whose rights on files it has or can take back; root's when it may become root."""
        return (0, 0) if 0 in self.uids else (self.uids[3], self.gids[3])

    @property
    def gid(self) -> int:
        """The real group id."""
        return self.gids[0]


def read_facts(pid: int) -> ProcessFacts:
    """Read the facts of `pid`.  Raises ProcessVanished."""
    base = Path(f"/proc/{pid}")
    try:
        stat = (base / "stat").read_text(errors="replace")
        status = _status_fields((base / "status").read_text(errors="replace"))
    except (FileNotFoundError, ProcessLookupError) as gone:
        raise ProcessVanished(pid) from gone
    comm = stat[stat.index("(") + 1 : stat.rindex(")")]
    fields = stat[stat.rindex(")") + 2 :].split()
    return ProcessFacts(
        pid=pid,
        start_ticks=int(fields[19]),
        comm=comm,
        state=fields[0],
        ppid=int(fields[1]),
        pgid=int(fields[2]),
        sid=int(fields[3]),
        tty_device=int(fields[4]) & 0xFFFFFFFF,
        foreground_pgid=int(fields[5]),
        threads=int(fields[17]),
        uids=_four(status["Uid"]),
        gids=_four(status["Gid"]),
        groups=tuple(int(word) for word in status.get("Groups", "").split()),
        tracer_pid=int(status.get("TracerPid", "0")),
        seccomp=int(status.get("Seccomp", "0")),
        locked_bytes=_kilobytes(status.get("VmLck", "0 kB")),
        shared_bytes=_kilobytes(status.get("RssShmem", "0 kB")),
        rss_bytes=_kilobytes(status.get("VmRSS", "0 kB")),
        size_bytes=_kilobytes(status.get("VmSize", "0 kB")),
        policy=int(fields[38]),
        cpu_ticks=int(fields[11]) + int(fields[12]),
        kernel_thread="VmSize" not in status and fields[0] not in "ZX",
    )


def state_of(pid: int) -> str:
    """The letter that ps shows for its state; "X" when it is gone."""
    try:
        return stat_fields(pid)[0]
    except ProcessVanished:
        return "X"


def parent_of(pid: int) -> int:
    """PID of its parent.  Raises ProcessVanished."""
    return int(stat_fields(pid)[1])


def is_computing(pid: int) -> bool:
    """Whether it has one thread, which uses the processor or wants to, and so waits for nothing."""
    try:
        fields = stat_fields(pid)
    except ProcessVanished:
        return False
    return fields[0] == "R" and fields[17] == "1"


def namespaces(pid: int | str) -> dict[str, int]:
    """Inode numbers of the process's namespaces, by name.  Raises ProcessVanished."""
    try:
        return {name: os.stat(f"/proc/{pid}/ns/{name}").st_ino for name in _NAMESPACES}
    except (FileNotFoundError, ProcessLookupError) as gone:
        raise ProcessVanished(int(pid) if str(pid).isdigit() else 0) from gone


def read_of_threads(pid: int, name: str) -> Iterator[str]:
    """The file `name` in /proc of each thread of the process; nothing of those that have ended."""
    with contextlib.suppress(OSError):
        for tid in os.listdir(f"/proc/{pid}/task"):
            with contextlib.suppress(OSError), open(f"/proc/{pid}/task/{tid}/{name}", "rb", buffering=0) as file:
                yield file.read().decode(errors="replace")


def companions(pid: int) -> list[int]:
    """As `children`, in any order; none when it has ended."""
    return [int(word) for listed in read_of_threads(pid, "children") for word in listed.split()]


def children(pid: int) -> list[int]:
    """PIDs whose parent is `pid` (zombies included), in ascending order.  Raises ProcessVanished."""
    found: set[int] = set()
    try:
        threads = os.listdir(f"/proc/{pid}/task")
    except (FileNotFoundError, ProcessLookupError) as gone:
        raise ProcessVanished(pid) from gone
    for tid in threads:
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # a thread may end, the process goes on
            found.update(int(word) for word in Path(f"/proc/{pid}/task/{tid}/children").read_text().split())
    return sorted(found)


def descendants(pid: int) -> list[int]:
    """Children, their children and so on, zombies included, parents before their children.  Raises ProcessVanished."""
    found = children(pid)
    for each in found:  # grows while it is walked
        with contextlib.suppress(ProcessVanished):
            found += children(each)
    return found


def layout_of(pid: int) -> tuple[str, ...]:
    """Where code, stack and arguments lie: chosen anew by every exec, and kept by a fork.  Raises ProcessVanished."""
    fields = stat_fields(pid)
    return fields[23], fields[25], fields[45]


def personality_of(pid: int) -> int:
    """The execution domain and its flags.  Raises ProcessVanished, PermissionError."""
    try:
        return int(Path(f"/proc/{pid}/personality").read_text(), 16)
    except (FileNotFoundError, ProcessLookupError) as gone:
        raise ProcessVanished(pid) from gone


def is_32_bit(pid: int) -> bool:
    """In the auxiliary vector of such a program two small numbers stand where others have one.  Raises OSError."""
    with open(f"/proc/{pid}/auxv", "rb") as vector:
        return bool(int.from_bytes(vector.read(8), "little") >> 32)


def read_lines(path: str) -> list[str]:
    """Of a file in /proc that has names of files in it, with any bytes but that of a new line.  Raises OSError."""
    return os.fsdecode(Path(path).read_bytes()).split("\n")[:-1]


def boot_id() -> str:
    """The kernel's id of this boot; changes with every start of the machine."""
    return Path("/proc/sys/kernel/random/boot_id").read_text().strip()


def stat_fields(pid: int) -> list[str]:
    """What follows the name in /proc/PID/stat: index 0 is the state.  Raises ProcessVanished.

    Shims ask several times a second for as long as a process is away.
    """
    try:
        with open(f"/proc/{pid}/stat", "rb", buffering=0) as file:
            return file.read(_STAT_BYTES).decode(errors="replace").rpartition(")")[2].split()
    except (FileNotFoundError, ProcessLookupError) as gone:
        raise ProcessVanished(pid) from gone


def _status_fields(text: str) -> dict[str, str]:
    pairs = (line.split(":", 1) for line in text.splitlines() if ":" in line)
    return {key: value.strip() for key, value in pairs}


def _four(text: str) -> tuple[int, int, int, int]:
    first, second, third, fourth = (int(word) for word in text.split())
    return first, second, third, fourth


def _kilobytes(text: str) -> int:
    return int(text.split()[0]) * 1024


def is_stop_told(stat: list[str]) -> bool:
    """Whether a process with these `stat_fields` is stopped, and its parent has waited for that: until then its exit
    code is the signal.
    """
    return stat[0] == "T" and stat[EXIT_CODE] == "0"
