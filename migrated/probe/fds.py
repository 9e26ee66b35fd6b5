"""The descriptor table of a process, each entry with the class that decides how it moves.

Files move by their path through the home's file system; pipes and terminals stay at home and are relayed;
character devices without state are opened anew; everything else is a reason not to move.
Never opens a descriptor of the process: only readlink, stat through /proc and fdinfo.
"""

from __future__ import annotations

import contextlib
import os
import resource
import stat
from collections.abc import Iterable
from typing import Literal

import msgspec

from migrated.core.deleted_suffix import DELETED
from migrated.linux.cached_stat import FileStatus, quiet_stat
from migrated.linux.procfs import fdinfo_field, fdinfo_lines, fields_of, read_mount_ids
from migrated.probe.status import ProcessVanished, read_rlimits

Kind = Literal[
    "file", "directory", "pipe", "fifo", "tty", "master", "null", "device", "socket", "unix", "anon", "deleted"
]
"""A "unix" is a unix socket that is connected or listens, as the survey finds out; "socket" is any other."""

_STATELESS_DEVICES = {(1, 3), (1, 5), (1, 7), (1, 8), (1, 9)}  # null zero full random urandom
PTY_MAJORS = range(136, 144)
"""Device numbers of the slaves of pseudo terminals (Documentation/admin-guide/devices.txt)."""
_PTMX = (5, 2)
_OTHER_END = 1 << 30  # the kernel counts pipes: none of the family's is a billion younger
_ACCESS_MASK = os.O_ACCMODE
_SPARE = 6
"""The three of a deputy, and a copy of each."""
SET, COUNTER = "anon_inode:[eventpoll]", "anon_inode:[eventfd]"
SIGNALS, TIMER = "anon_inode:[signalfd]", "anon_inode:[timerfd]"


class Descriptor(msgspec.Struct, frozen=True):
    """One open descriptor: its number, what it leads to, and how it was opened.

    `terminal`: for the master of a pseudo terminal, the path of its slave.  `is_parted`, `has_tokens`: see
    common_pipes; only a survey knows them.
    """

    fd: int
    kind: Kind
    target: str
    inode: int
    device: int
    special_device: int
    flags: int
    position: int
    mount_id: int
    terminal: str = ""
    is_parted: bool = False
    has_tokens: bool = False

    @property
    def access(self) -> int:
        """os.O_RDONLY, os.O_WRONLY or os.O_RDWR."""
        return self.flags & _ACCESS_MASK

    @property
    def pipe_id(self) -> int:
        """The number of a pipe in the images: its inode's, but for the writing end of one that is parted."""
        return self.inode ^ _OTHER_END if self.is_parted and self.access == os.O_WRONLY else self.inode

    @property
    def key(self) -> str:
        """CRIU's name of the description (`--external`, `--inherit-fd`); it has none for a FIFO."""
        if self.kind == "pipe":
            return f"pipe:[{self.pipe_id}]"
        if self.kind == "fifo":
            return f"fifo:[{self.device:x}:{self.inode}]"
        if self.kind == "tty":
            return f"tty[{self.special_device:x}:{self.device:x}]"
        return self.target.lstrip("/")

    @property
    def external(self) -> str:
        """CRIU's name of the description where it must be told that it stays behind; empty for a pipe."""
        return external_name(self.key)


def read_descriptors(pid: int) -> list[Descriptor]:
    """Every open descriptor of `pid` by number.  Raises ProcessVanished."""
    try:
        numbers = sorted(int(name) for name in os.listdir(f"/proc/{pid}/fd"))
    except (FileNotFoundError, ProcessLookupError) as gone:
        raise ProcessVanished(pid) from gone
    found = (_describe(pid, number) for number in numbers)
    return [entry for entry in found if entry is not None]


def descriptor_limit(pid: int) -> int:
    """Its soft RLIMIT_NOFILE.  Raises OSError."""
    limits = read_rlimits(pid, [resource.RLIMIT_NOFILE])
    if not limits:
        raise ProcessLookupError(pid)
    return limits[resource.RLIMIT_NOFILE][0]


def spare_reason(pid: int) -> str:
    """Why it may not open what CRIU and its deputy have it open; "" when it may, or has ended."""
    with contextlib.suppress(OSError):
        limit = descriptor_limit(pid)
        if limit - sum(int(name) < limit for name in os.listdir(f"/proc/{pid}/fd")) < _SPARE:
            return f"it uses nearly all of the {limit} descriptors that it may have"
    return ""


def socket_links(pid: int) -> dict[str, int]:
    """What /proc shows for each socket of `pid`, and the lowest descriptor for it; nothing when the process is gone."""
    found: dict[str, int] = {}
    with contextlib.suppress(OSError):
        for number in sorted(int(name) for name in os.listdir(f"/proc/{pid}/fd")):
            with contextlib.suppress(OSError):  # closed meanwhile
                link = os.readlink(f"/proc/{pid}/fd/{number}")
                if link.startswith("socket:["):
                    found.setdefault(link, number)
    return found


def open_flags(pid: int, number: int | str) -> int:
    """How a descriptor was opened, as open(2) has it.  Raises OSError."""
    return int(fdinfo_field(pid, number, "flags"), 8)


def has_directory_open(pids: Iterable[int]) -> bool:
    """Whether one of these processes does, as who walks through a tree; its working directory does not count."""
    with contextlib.suppress(ProcessVanished):
        return any(entry.kind == "directory" for pid in pids for entry in read_descriptors(pid))
    return False


def external_name(key: str) -> str:
    """What `--external` calls the terminal, file or socket that `--inherit-fd` calls `key`; empty for anything else."""
    if key.startswith(("tty[", "file[")):
        return key
    return f"unix[{key[8:-1]}]" if key.startswith("socket:[") else ""


def external_file(fd: int) -> str:
    """CRIU's name for a regular file that we have open, when that stays behind.  Raises OSError."""
    mount_id = int(fdinfo_field("self", fd, "mnt_id"))
    return f"file[{mount_id:x}:{os.stat(fd).st_ino:x}]"


def mount_ids(pid: int) -> set[int]:
    """Mount ids visible in the process's mount namespace.  Raises ProcessVanished."""
    try:
        return read_mount_ids(pid)
    except PermissionError:
        raise
    except OSError as gone:  # also EINVAL: it is ending, and has no mounts any more
        raise ProcessVanished(pid) from gone


def kernel_device(device: int) -> int:
    """The number /proc/PID/stat shows for a device (new_encode_dev)."""
    major, minor = os.major(device), os.minor(device)
    return (minor & 0xFF) | (major << 8) | ((minor & ~0xFF) << 12)


def _describe(pid: int, number: int) -> Descriptor | None:
    path = f"/proc/{pid}/fd/{number}"
    try:
        target = os.readlink(path)
        info = quiet_stat(path)
        fields = fields_of(fdinfo_lines(pid, number))
    except OSError:
        return None  # closed between listing and looking: it is not part of the table any more
    return Descriptor(
        fd=number,
        kind=_kind(target, info),
        target=target,
        inode=info.st_ino,
        device=info.st_dev,
        special_device=info.st_rdev,
        flags=int(fields.get("flags", "0"), 8),
        position=int(fields.get("pos", "0")),
        mount_id=int(fields.get("mnt_id", "0")),
        terminal=f"/dev/pts/{fields['tty-index']}" if "tty-index" in fields else "",
    )


def _kind(target: str, info: FileStatus) -> Kind:
    mode = info.st_mode
    if stat.S_ISFIFO(mode):
        return "pipe" if target.startswith("pipe:[") else "fifo"
    if stat.S_ISSOCK(mode) or target.startswith("socket:["):
        return "socket"
    if target.startswith("anon_inode:"):
        return "anon"
    if stat.S_ISCHR(mode):
        number = (os.major(info.st_rdev), os.minor(info.st_rdev))
        if number in _STATELESS_DEVICES:
            return "null"
        if number == _PTMX:
            return "master"
        return "tty" if number[0] in PTY_MAJORS or (number[0] == 4 and number[1] > 0) else "device"
    if stat.S_ISBLK(mode):
        return "device"
    if stat.S_ISDIR(mode):
        return "directory"
    return "deleted" if info.st_nlink == 0 or target.endswith(DELETED) else "file"
