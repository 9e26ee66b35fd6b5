"""Readers of /proc/PID, and the parsers for stat, status, fdinfo, mountinfo and cgroup that `migrated.linux` needs.

The other files are parsed in `migrated.probe`.  Every reader raises OSError, and its caller decides what that means.
Source: proc_pid_stat(5) and the related pages.
"""

import errno
import functools
import os
import re
from collections.abc import Iterable
from typing import BinaryIO, NamedTuple

from migrated.core.watched_threads import GROUP_STOPPED
from migrated.core.x86 import PAGE_BYTES
from migrated.linux import private_uid
from omprotocol.proc_stat import ProcStat

TaskPath = int | str
"""A directory below /proc: a process or thread id, "self", or "PID/task/TID"."""

_PATH_MAX = 4096
_CHUNK_BYTES = 1 << 15
_POSITION_BYTES = 64
_OCTAL_ESCAPE = re.compile(r"\\([0-7]{3})")


class Mount(NamedTuple):
    """One line of mountinfo.  `root`: the directory of the file system that is mounted.

    `options`: the superblock's, and then "ro" and "noexec" if the mount has them.
    """

    device: int
    root: str
    point: str
    kind: str
    options: list[str]


def read_proc(task: TaskPath, name: str, limit: int = -1) -> bytes:
    """The content of /proc/`task`/`name`.  With a `limit` in bytes it takes a single read(2)."""
    fd = os.open(f"/proc/{task}/{name}", os.O_RDONLY | os.O_CLOEXEC)  # open() would double the system calls
    try:
        if limit >= 0:
            return os.read(fd, limit)
        parts = []
        while part := os.read(fd, _CHUNK_BYTES):
            parts.append(part)
        return b"".join(parts)
    finally:
        os.close(fd)


def read_memory(task: TaskPath, address: int, size: int) -> bytes:
    """Up to `size` bytes of the task's memory; fewer if a mapping ends.  Also raises OverflowError."""
    fd = os.open(f"/proc/{task}/mem", os.O_RDONLY | os.O_CLOEXEC)
    try:
        return os.pread(fd, size, address)
    finally:
        os.close(fd)


def read_path_argument(task: TaskPath, address: int) -> bytes:
    """The path at `address` in the task's memory.  Like the kernel, it touches no page behind the path.

    Also raises OverflowError.
    """
    path = b""
    while len(path) < _PATH_MAX:
        at = address + len(path)
        if not (part := read_memory(task, at, min(PAGE_BYTES - at % PAGE_BYTES, _PATH_MAX - len(path)))):
            raise ProcessLookupError(errno.ESRCH, f"task {task} has ended, or has started another program")
        path += part
        if b"\0" in part:
            return path.partition(b"\0")[0]
    raise OSError(errno.ENAMETOOLONG, os.strerror(errno.ENAMETOOLONG))


def read_stat_line(task: TaskPath) -> ProcStat:
    """Like `ProcStat.read`, but a thread that this process traces only for SIGILL shows a group stop as untraced."""
    stat = ProcStat.read(task)
    if task in GROUP_STOPPED and stat.state == "t":
        stat.fields[0] = "T"
    return stat


def stat_path(task: TaskPath) -> str:
    """The path of that file."""
    return f"/proc/{task}/stat"


def status_fields(task: TaskPath) -> dict[str, str]:
    """All fields of the status file, by name."""
    return _with_homes_uids(fields_of(_lines(read_proc(task, "status"))))


def status_field(task: TaskPath, name: str) -> str:
    """One field of the status file, without parsing the others; empty if there is none."""
    return some_status_fields(task, name)[name]


def some_status_fields(task: TaskPath, *names: str) -> dict[str, str]:
    """Like `status_field`, for several fields."""
    text = read_proc(task, "status")
    return _with_homes_uids({name: _field(text, name) for name in names})


def _with_homes_uids(fields: dict[str, str]) -> dict[str, str]:
    if "Uid" in fields and private_uid.chosen():
        fields["Uid"] = "\t".join(str(private_uid.swapped(int(uid))) for uid in fields["Uid"].split())
    return fields


def pending_for_process(task: TaskPath) -> set[int]:
    """The signals that are pending for the process as a whole."""
    pending = int(status_field(task, "ShdPnd"), 16)
    return {bit + 1 for bit in range(pending.bit_length()) if pending >> bit & 1}


def innermost_id(task: TaskPath) -> int:
    """The id that a thread has in its own PID namespace."""
    return int(status_field(task, "NSpid").split()[-1])


def fdinfo_lines(task: TaskPath, fd: int | str) -> list[str]:
    """The lines of a descriptor's fdinfo.  `migrated.probe.fdinfo` parses those that are lists of records."""
    return _lines(read_proc(task, f"fdinfo/{fd}"))


def fdinfo_field(task: TaskPath, fd: int | str, name: str) -> str:
    """One field of a descriptor's fdinfo, without parsing the others; empty if there is none."""
    return _field(read_proc(task, f"fdinfo/{fd}"), name)


def file_position(task: TaskPath, fd: int | str) -> int:
    """A descriptor's file offset.  Reads the first line of its fdinfo only."""
    return int(_field(read_proc(task, f"fdinfo/{fd}", _POSITION_BYTES), "pos"))


def fields_of(lines: Iterable[str]) -> dict[str, str]:
    """Parse lines of the form "name: value".  If a name repeats, the last value counts."""
    found = {}
    for line in lines:
        name, colon, value = line.partition(":")
        if colon:
            found[name] = value.strip()
    return found


def cgroup_paths(task: TaskPath) -> dict[str, str]:
    """The task's control group in each hierarchy, by that hierarchy's comma-separated controllers; "" is version 2."""
    rows = (line.split(":", 2) for line in _lines(read_proc(task, "cgroup")))
    return {controllers: path for _, controllers, path in rows}


def read_mounts(task: TaskPath, kind_prefix: str = "") -> list[Mount]:
    """The task's mounts in the order of mounting; only those whose file system type starts with `kind_prefix`."""
    return parse_mounts(read_proc(task, "mountinfo"), kind_prefix)


def read_mount(task: TaskPath, mount_id: int) -> Mount | None:
    """The task's mount with this id, if it has one."""
    lines = (line for line in read_proc(task, "mountinfo").split(b"\n") if line.startswith(b"%d " % mount_id))
    return next((mount for line in lines for mount in parse_mounts(line)), None)


def read_mount_ids(task: TaskPath) -> set[int]:
    """The ids of the task's mounts, without parsing the rest."""
    return {int(line.partition(" ")[0]) for line in _lines(read_proc(task, "mountinfo"))}


def open_own_mountinfo(directory: str = "/proc/self", dir_fd: int | None = None) -> BinaryIO:
    """The caller's mountinfo, to poll or to read.  The arguments lead to its directory, if /proc is out of reach."""
    return open(os.open(f"{directory}/mountinfo", os.O_RDONLY | os.O_CLOEXEC, dir_fd=dir_fd), "rb")


def parse_mounts(mountinfo: bytes, kind_prefix: str = "") -> list[Mount]:
    """Like `read_mounts`, for lines of mountinfo that have been read already."""
    return list(_parsed_mounts(mountinfo, kind_prefix))


@functools.lru_cache(maxsize=4)  # mounts seldom change, and a shim inherits the zygote's result
def _parsed_mounts(mountinfo: bytes, kind_prefix: str) -> tuple[Mount, ...]:
    found = []
    for line in _lines(mountinfo):
        before, _, after = line.partition(" - ")
        if after.startswith(kind_prefix):
            _, _, device, root, point, flags = before.split(" ")[:6]
            kind, _, options = after.split(" ")[:3]
            major, minor = map(int, device.split(":"))
            listed = options.split(",") + [flag for flag in flags.split(",") if flag in ("ro", "noexec")]
            found.append(Mount(os.makedev(major, minor), _unescape(root), _unescape(point), kind, listed))
    return tuple(found)


def _lines(content: bytes) -> list[str]:
    """Split at newlines only: a name may contain the other characters at which str.splitlines() splits."""
    return [line for line in os.fsdecode(content).split("\n") if line]


def _field(content: bytes, name: str) -> str:
    rest = (b"\n" + content).partition(f"\n{name}:".encode())[2]
    return os.fsdecode(rest.partition(b"\n")[0]).strip()


def _unescape(path: str) -> str:
    return _OCTAL_ESCAPE.sub(lambda match: chr(int(match[1], 8)), path) if "\\" in path else path
