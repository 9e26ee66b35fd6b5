"""The records in a checkpoint.  They and the records that they contain may only gain fields with defaults."""

import enum
import os
from typing import Annotated, Final, Literal

import msgspec

from migrated.core.file_locks import FileLock
from migrated.core.processor import Processor
from migrated.ptrace.process_state import BodyState
from migrated.resources.cputime.times import CpuUsage, Nanoseconds
from migrated.resources.pipes.messages import InternalPipe
from migrated.resources.unix.messages import InternalSocket

IDS_MAX: Final = 4096
"""Of processes, threads and process groups together."""
FILES_MAX: Final = 65536
ID_LIMIT: Final = 1 << 22
_Size = Annotated[int, msgspec.Meta(ge=0)]
_Mode = Annotated[int, msgspec.Meta(ge=0, le=0o777)]


class JobFate(bytes, enum.Enum):
    """What has become of the job since the checkpoint.  The only part of the file that changes."""

    RAN_ON = b"r"
    ENDED = b"e"
    RESTARTED = b"s"
    FINISHED = b"f"


class OuterDescriptor(msgspec.Struct, frozen=True):
    """A pipe, terminal or socket that leads out of the job.  A restart puts its own descriptor `stream` there."""

    pid: int
    fd: int
    stream: Annotated[int, msgspec.Meta(ge=0, le=2)]


class NamelessFile(msgspec.Struct, frozen=True):
    """A deleted file, a memfd or shared memory, by its name and inode number in /proc.  `copy`: see DATA."""

    name: str
    inode: int
    size: _Size
    mode: _Mode
    copy: int


class SavedJob(msgspec.Struct, kw_only=True):
    """A process tree without its memory.  PIDs are those that it sees.

    `states`: the root first.  `zombies`: their wait statuses.  `reads_stream`: more input could have come from an outer
    pipe or socket.  `clocks_ns`: its CLOCK_MONOTONIC and CLOCK_BOOTTIME.  `originals`: PID -> start time in ticks, both
    as the node `host` saw them during the boot `boot_id`.
    """

    command: str
    uid: int
    gid: int
    host: str
    boot_id: str
    time_ns: Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]
    clocks_ns: tuple[Nanoseconds, Nanoseconds]
    processor: Processor
    originals: dict[int, int]
    states: Annotated[list[BodyState], msgspec.Meta(min_length=1, max_length=IDS_MAX)]
    zombies: dict[int, int] = {}
    pipes: list[InternalPipe] = []
    sockets: list[InternalSocket] = []
    outer: list[OuterDescriptor] = []
    reads_stream: bool = False
    locks: list[FileLock] = []
    nameless: Annotated[list[NamelessFile], msgspec.Meta(max_length=FILES_MAX)] = []
    cpu: dict[int, CpuUsage] = {}

    @property
    def pid(self) -> int:
        """That of the root."""
        return self.states[0].pid

    @property
    def started_s(self) -> float:
        """The time of its last start or restart.  It is too early for a job whose clocks a restart has advanced."""
        return (self.time_ns - self.clocks_ns[1]) / 1e9 + min(self.originals.values()) / os.sysconf("SC_CLK_TCK")

    @property
    def ids(self) -> list[int]:
        """The ids that a restart must get: those of the threads, the zombies, and the job's own process groups."""
        kin = self.states[0].kin
        groups = {one.group for one in kin.values()} - {kin[self.pid].group}
        return sorted({*kin, *groups, *(thread.tid for state in self.states for thread in state.threads)})


class SavedFile(msgspec.Struct, frozen=True):
    """A named file that the job had open or mapped.

    `role`: "appended" if it wrote only with O_APPEND; "mapped" if it could not write, and had it mapped.  `sha256` is
    empty for a large file that it only read.  `copy`: see DATA; None if the contents are not stored.
    """

    path: str
    role: Literal["read", "mapped", "appended", "written"]
    size: _Size
    mtime_ns: int
    mode: _Mode
    sha256: bytes
    copy: int | None = None

    @property
    def is_output(self) -> bool:
        """Whether the job could change it."""
        return self.role in ("appended", "written")


SavedFiles = Annotated[list[SavedFile], msgspec.Meta(max_length=FILES_MAX)]
