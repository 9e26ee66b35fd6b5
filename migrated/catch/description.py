"""What a host needs to know in order to start the program of a caught process.  Pure."""

import zlib

import msgspec

from migrated.linux.cgroup_limits import JobLimits
from migrated.probe.fds import Descriptor, kernel_device
from migrated.probe.sched_attributes import Attributes


class JobOwner(msgspec.Struct, frozen=True, array_like=True):
    """The ids of a placed process.  Its real, effective, saved and file system ids are equal.

    Each owner has its own placers and standing jails.
    """

    uid: int
    gid: int
    groups: tuple[int, ...] = ()

    @property
    def label(self) -> str:
        """A short name for files and cgroups.  Two owners can have the same, so compare the owners too."""
        return f"{self.uid}-{self.gid}-{zlib.crc32(repr(self.groups).encode()):08x}"

    def placer_name(self, number: int) -> str:
        """The name of one of its placers, for files.  An owner's only placer has the number 0."""
        return f"{self.label}-{number}" if number else self.label


class FileVersion(msgspec.Struct, frozen=True, array_like=True):
    """A file that home's kernel has loaded, by its absolute path without symbolic links."""

    path: bytes
    size_bytes: int
    mtime_ns: int


class ProgramStart(msgspec.Struct, frozen=True, kw_only=True):
    """A process at the end of its execve(2).  It has one thread, no children, no handlers and no pending signals.

    The host repeats `execve(path, arguments, environment)` in `directory`.  For a script these are the values of the
    original call, so that the host's kernel reads the #! line again.  All ids are those at home.
    """

    pid: int
    ppid: int
    pgid: int
    sid: int
    start_ticks: int
    owner: JobOwner

    path: bytes  # may be relative
    arguments: list[bytes]
    environment: list[bytes]
    directory: bytes
    program: FileVersion  # the ELF file: for a script, its interpreter
    script: FileVersion | None = None

    descriptors: list[Descriptor] = []  # in ascending order; none is close-on-exec
    duplicates: dict[int, int] = {}  # for a descriptor that shares its open file with lower ones, the lowest
    tty_device: int = 0  # the controlling terminal as in /proc/PID/stat; 0: none
    foreground_pgid: int = -1

    umask: int = 0o022
    nice: int = 0
    blocked_signals: int = 0  # bit 0 is signal 1
    ignored_signals: int = 0
    rlimits: list[tuple[int, int]] = []  # soft and hard, by RLIMIT_ number; -1: unlimited
    no_new_privileges: bool = False
    inheritable_capabilities: int = 0  # at most LOGIN_CAPABILITIES
    ambient_capabilities: int = 0
    attributes: Attributes = msgspec.field(default_factory=Attributes)
    limits: JobLimits = JobLimits()

    @property
    def lacks_terminal(self) -> bool:
        """Whether it has a controlling terminal that a host does not give it."""
        devices = {kernel_device(entry.special_device) for entry in self.descriptors if entry.kind == "tty"}
        return self.tty_device != 0 and not (self.sid and self.tty_device in devices)
