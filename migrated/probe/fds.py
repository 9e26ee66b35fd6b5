"""The descriptor table of a process, with the kind of each entry, which decides how it moves.

Files are reopened by path through home's file system.  Pipes and terminals stay at home and are relayed.  Stateless
character devices are reopened on the host.  The survey judges the other kinds.
Never opens a descriptor of the process: uses only readlink, stat through /proc, and fdinfo.
"""

import contextlib
import os
import resource
import stat
from collections.abc import Container
from pathlib import Path

import msgspec

from migrated.core.errors import ProcessGone
from migrated.core.reasons.staying import Why
from migrated.linux.cached_stat import stat_cached
from migrated.linux.procfs import fdinfo_field, fdinfo_lines, fields_of, read_mount_ids
from migrated.linux.syscalls import CAP_SYS_RESOURCE, has_capability
from migrated.probe.fd_kinds import DescriptorKind, kind_of
from migrated.probe.paths import read_path
from migrated.probe.status import read_rlimits
from omprotocol.reason import NO_REASON, Reason

_OTHER_END = 1 << 30  # pipe inodes are sequential, so no other pipe of the tree is 2**30 away
_ACCESS_MASK = os.O_ACCMODE
_SPARE = 6
"""How many free descriptors a move needs: the deputy's three, and a copy of each."""
_CRIU_OWN, _TABLE_STEP = 32, 128
"""CRIU keeps its own descriptors above all others, and below a multiple of the step (criu/servicefd.c)."""
SET, COUNTER = "anon_inode:[eventpoll]", "anon_inode:[eventfd]"
SIGNALS, TIMER = "anon_inode:[signalfd]", "anon_inode:[timerfd]"

ON_DEMAND = stat.S_ISVTX
"""Marks a pipe or socket that a shim fills whenever a process waits for it.  A relay would always seem to wait."""


class Descriptor(msgspec.Struct, frozen=True):
    """One open descriptor: its number, its target, and how it was opened.

    `terminal`: for the master of a pseudo terminal, the path of its slave.  `is_parted`: a pipe whose ends are relayed
    separately.  `has_tokens`: such a pipe holds jobserver tokens.  Only a survey sets these two; see resources/pipes/.
    `is_on_demand`: a pipe or socket with the mode bit ON_DEMAND.
    """

    fd: int
    kind: DescriptorKind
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
    is_on_demand: bool = False

    @property
    def access(self) -> int:
        """os.O_RDONLY, os.O_WRONLY or os.O_RDWR."""
        return self.flags & _ACCESS_MASK

    @property
    def pipe_id(self) -> int:
        """The pipe's id in CRIU's images: its inode number, altered for the write end if `is_parted`."""
        return self.inode ^ _OTHER_END if self.is_parted and self.access == os.O_WRONLY else self.inode

    @property
    def key(self) -> str:
        """CRIU's name for the open file (`--external`, `--inherit-fd`).  The form for a FIFO is ours; CRIU has none."""
        if self.kind == "pipe":
            return f"pipe:[{self.pipe_id}]"
        if self.kind == "fifo":
            return f"fifo:[{self.device:x}:{self.inode}]"
        if self.kind == "tty":
            return f"tty[{self.special_device:x}:{self.device:x}]"
        return self.target.lstrip("/")

    @property
    def external(self) -> str:
        """The `--external` argument that tells CRIU that this open file stays behind; empty if none is needed."""
        return external_name(self.key)


def read_descriptors(pid: int) -> list[Descriptor]:
    """Every open descriptor of `pid` by number.  Raises ProcessGone."""
    try:
        numbers = sorted(int(name) for name in os.listdir(f"/proc/{pid}/fd"))
    except (FileNotFoundError, ProcessLookupError) as gone:
        raise ProcessGone(pid) from gone
    found = (_describe(pid, number) for number in numbers)
    return [entry for entry in found if entry is not None]


def descriptor_limit(pid: int) -> int:
    """The soft RLIMIT_NOFILE of the process.  Raises OSError."""
    limits = read_rlimits(pid, [resource.RLIMIT_NOFILE])
    if not limits:
        raise ProcessLookupError(pid)
    return limits[resource.RLIMIT_NOFILE][0]


def descriptor_limit_reason(pid: int) -> Reason:
    """A refusal reason if the process has too few free descriptors for CRIU and the deputy; otherwise ""."""
    with contextlib.suppress(OSError):
        limit = descriptor_limit(pid)
        if limit - sum(int(name) < limit for name in os.listdir(f"/proc/{pid}/fd")) < _SPARE:
            return Why.DESCRIPTOR_LIMIT(limit=limit, pid=pid)
    return NO_REASON


def high_descriptor_reason(pid: int, dormant: Container[int] = ()) -> Reason:
    """A refusal reason if CRIU, with the limits that it gets on this node, could not restore a descriptor's number."""
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    with contextlib.suppress(FileNotFoundError, ProcessLookupError, PermissionError):  # it has ended, or is closed
        highest = max((fd for fd in map(int, os.listdir(f"/proc/{pid}/fd")) if fd not in dormant), default=0)
        if highest + _CRIU_OWN + _TABLE_STEP > limit and has_capability(CAP_SYS_RESOURCE):
            limit = int(Path("/proc/sys/fs/nr_open").read_text())
        if highest > (most := limit - limit % _TABLE_STEP - _CRIU_OWN):
            return Why.HIGH_DESCRIPTOR(fd=highest, most=most)
    return NO_REASON


def socket_links(pid: int, skipped: Container[int] = ()) -> dict[str, int]:
    """Map the /proc link text of each socket of `pid` to its lowest descriptor.  Empty if the process is gone."""
    found: dict[str, int] = {}
    with contextlib.suppress(OSError):
        for number in sorted(int(name) for name in os.listdir(f"/proc/{pid}/fd")):
            with contextlib.suppress(OSError):  # closed meanwhile
                link = os.readlink(f"/proc/{pid}/fd/{number}")
                if link.startswith("socket:[") and number not in skipped:
                    found.setdefault(link, number)
    return found


def open_flags(pid: int, number: int | str) -> int:
    """The open(2) flags of a descriptor.  Raises OSError."""
    return int(fdinfo_field(pid, number, "flags"), 8)


def external_name(key: str) -> str:
    """Translate the `--inherit-fd` key of a terminal, file or socket to its `--external` name; empty for others."""
    if key.startswith(("tty[", "file[")):
        return key
    return f"unix[{key[8:-1]}]" if key.startswith("socket:[") else ""


def external_file(fd: int) -> str:
    """CRIU's `--external` name for a regular file that this process has open.  Raises OSError."""
    mount_id = int(fdinfo_field("self", fd, "mnt_id"))
    return f"file[{mount_id:x}:{os.stat(fd).st_ino:x}]"


def mount_ids(pid: int) -> set[int]:
    """Mount ids visible in the process's mount namespace.  Raises ProcessGone."""
    try:
        return read_mount_ids(pid)
    except PermissionError:
        raise
    except OSError as gone:  # includes EINVAL: the process is exiting and has no mounts any more
        raise ProcessGone(pid) from gone


def kernel_device(device: int) -> int:
    """Encode a device number as /proc/PID/stat shows it (the kernel's new_encode_dev)."""
    major, minor = os.major(device), os.minor(device)
    return (minor & 0xFF) | (major << 8) | ((minor & ~0xFF) << 12)


def _describe(pid: int, number: int) -> Descriptor | None:
    path = f"/proc/{pid}/fd/{number}"
    try:
        target = read_path(path)
        info = stat_cached(path)
        fields = fields_of(fdinfo_lines(pid, number))
    except OSError:
        return None  # closed since the directory was listed
    return Descriptor(
        fd=number,
        kind=kind_of(target, info),
        target=target,
        inode=info.st_ino,
        device=info.st_dev,
        special_device=info.st_rdev,
        flags=int(fields.get("flags", "0"), 8),
        position=int(fields.get("pos", "0")),
        mount_id=int(fields.get("mnt_id", "0")),
        terminal=f"/dev/pts/{fields['tty-index']}" if "tty-index" in fields else "",
        is_on_demand=bool(info.st_mode & ON_DEMAND) and target.startswith(("pipe:", "socket:")),
    )
