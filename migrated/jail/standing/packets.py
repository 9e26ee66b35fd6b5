"""The packets between a supervisor and the spawner, in the layouts of spawner.c.  Does no I/O.

The spawner runs as root and trusts its packets, while a ProgramStart comes from another node.  Everything is therefore
validated here.
"""

import array
import enum
import os
import struct
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from migrated.catch.description import FileVersion, ProgramStart
from migrated.core.login_rights import is_privileged
from migrated.mfs.protocol.inherited_paths import inherited_number
from migrated.probe.fds import Descriptor

SPAWNER_DIR: Final = "/dev/.om"
"""A tmpfs in the jail that only root can enter."""
OWN_MOUNTS: Final = ("/proc", "/dev/pts")
"""The file systems that a job can have to itself.  The event BORN carries their device numbers."""
REQUEST_BYTES_MAX: Final = 1 << 21
DESCRIPTORS_MAX: Final = 64
SIGINFO_BYTES: Final = 128
_WORDS_MAX, _RLIMITS, _NONE = (1 << 17) - 2, 16, -1
_PID_MAX, _ID_MAX, _GROUPS_MAX, _FD_MAX = 1 << 22, (1 << 32) - 2, 65536, 1 << 20
_REQUEST: Final = struct.Struct(f"=13q4Q6q3q14q8q{2 * _RLIMITS}q")
_DESCRIPTOR: Final = struct.Struct("=6qQ")
_COVER: Final = struct.Struct("=2q")
_COMMAND: Final = struct.Struct(f"=5q{SIGINFO_BYTES}s")
_EVENT: Final = struct.Struct("=5q")
_O_LARGEFILE: Final = 0o100000
_OPEN_FLAGS: Final = (
    os.O_ACCMODE | os.O_APPEND | os.O_NONBLOCK | os.O_SYNC | os.O_DIRECT | os.O_NOATIME | os.O_NOFOLLOW | _O_LARGEFILE
)
_DEVICES: Final = {
    os.makedev(1, minor): b"/dev/" + name
    for minor, name in {3: b"null", 5: b"zero", 7: b"full", 8: b"random", 9: b"urandom"}.items()
}


class SpawnerOp(enum.IntEnum):
    """The commands for a job's parent."""

    SIGNAL, SIGNAL_GROUP, QUEUE, FOREGROUND, LEAVE, MARK, OFFSETS, LAST_ID, SET_LAST_ID = range(9)


class SpawnerNews(enum.IntEnum):
    """The kinds of events."""

    BORN, READY, NEVER_RAN, CHANGED, OFFSETS, TOLD, REFUSED, LAST_ID = range(8)


class SpawnerEvent(NamedTuple):
    """`value`: a wait status or an errno.  `tail`: device numbers, a failed step, a refused command, offsets, an id."""

    kind: int
    value: int
    turn: int
    user_us: int
    system_us: int
    tail: bytes


@dataclass(frozen=True, kw_only=True)
class JobSetting:
    """What the host adds to a ProgramStart.  The descriptors remain the caller's."""

    number: int  # unique in the standing jail
    children: range
    seccomp_filter: bytes
    go_fd: int  # the job executes its program when it has read a byte from this pipe
    cgroup_fd: int | None = None  # the directory of a group of version 2
    tasks_fds: Sequence[int] = ()  # the `tasks` files of groups of version 1
    given: Mapping[int, int] = field(default_factory=dict)
    devpts_fd: int | None = None
    users_fd: int | None = None  # the user namespace, if the job has a private uid
    terminal_path: bytes = b""
    proc_covers: Mapping[str, str] = field(default_factory=dict)


class _Request:
    """The part of a request after its header, and its descriptors."""

    def __init__(self) -> None:
        self.data = bytearray(_REQUEST.size)
        self.fds: list[int] = []

    def place(self, data: bytes) -> int:
        self.data += bytes(-len(self.data) % 8)
        self.data += data
        return len(self.data) - len(data)

    def span(self, data: bytes, item_bytes: int = 1) -> tuple[int, int]:
        return self.place(data), len(data) // item_bytes

    def strings(self, strings: Sequence[bytes]) -> tuple[int, int]:
        data = b"\0".join([*strings, b""])
        _require(data.count(0) == len(strings), "a string contains a null byte")
        return self.place(data), len(strings)

    def string(self, text: bytes) -> int:
        return self.strings([text])[0]

    def slot(self, fd: int | None) -> int:
        if fd is None:
            return _NONE
        self.fds.append(fd)
        return len(self.fds) - 1

    def version(self, file: FileVersion | None) -> tuple[int, int, int, int]:
        if file is None:
            return 0, 0, 0, 0
        return self.string(file.path), file.size_bytes, *divmod(file.mtime_ns, 10**9)


def encode_request(start: ProgramStart, setting: JobSetting) -> tuple[bytearray, list[int]]:
    """The request for a job, and the descriptors to attach to it.  Raises ValueError if it cannot be started."""
    _check(start, setting.children)
    request = _Request()
    try:
        _REQUEST.pack_into(request.data, 0, *_header(start, setting, request))
    except (struct.error, OverflowError) as error:
        raise ValueError(f"a number is out of range ({error})") from error
    _require(len(request.data) <= REQUEST_BYTES_MAX, "its arguments and environment are too long")
    return request.data, request.fds


def needs_launcher(start: ProgramStart) -> bool:
    """Whether the job is a child of init in another session.  A temporary parent then starts it, and must leave."""
    return start.ppid <= 1 and start.sid not in (0, 1, start.pid)


def tracked_descriptors(start: ProgramStart, given: Mapping[int, int]) -> list[int]:
    """The descriptors whose offsets the events carry, in that order."""
    return [
        one.fd
        for one in start.descriptors
        if one.kind == "file" and one.fd not in given and one.fd not in start.duplicates
    ]


def encode_command(op: SpawnerOp, turn: int, pid: int = 0, value: int = 0, uid: int = 0, siginfo: bytes = b"") -> bytes:
    """`value`: the signal, or the foreground group.  `uid`: the signal's sender.  Raises ValueError.

    For SET_LAST_ID, `siginfo` has the digits of the id.
    """
    _require(0 <= pid <= _PID_MAX and 0 <= value <= _PID_MAX and 0 <= turn < 1 << 63, "a number is out of range")
    return _COMMAND.pack(op, pid, value, turn, uid, siginfo)


def decode_event(packet: bytes) -> SpawnerEvent:
    """Decode a packet from the spawner."""
    return SpawnerEvent._make((*_EVENT.unpack_from(packet), packet[_EVENT.size :]))


def _require(condition: bool, problem: str) -> None:
    if not condition:
        raise ValueError(problem)


def _check(start: ProgramStart, children: range) -> None:
    ids, owner = (start.pid, start.ppid, start.pgid, start.sid), start.owner
    _require(start.pid > 1 and min(ids) >= 0 and max(ids) <= _PID_MAX, "a process id is out of range")
    _require(start.pid != start.ppid and (start.sid != start.pid or start.pgid == start.pid), "its ids contradict")
    _require(start.pgid > 0 or start.sid == 0, "its ids contradict")
    _require(1 < children.start < children.stop <= _PID_MAX, "the range of PIDs for its children is invalid")
    _require(not any(one in children for one in ids), "the range of PIDs for its children is in use")
    _require(all(0 <= one <= _ID_MAX for one in (owner.uid, owner.gid, *owner.groups)), "a user id is out of range")
    _require(not is_privileged(start.inheritable_capabilities | start.ambient_capabilities), "it has capabilities")
    _require(len(owner.groups) <= _GROUPS_MAX, "it has too many groups")
    _require(len(start.arguments) + len(start.environment) <= _WORDS_MAX, "it has too many arguments")
    _require(len(start.rlimits) == _RLIMITS, "its resource limits are incomplete")
    _require(start.directory.startswith(b"/"), "its working directory is not an absolute path")
    numbers = [one.fd for one in start.descriptors]
    _require(len(numbers) <= DESCRIPTORS_MAX, f"it has more than {DESCRIPTORS_MAX} descriptors")
    _require(numbers == sorted({fd for fd in numbers if 0 <= fd < _FD_MAX}), "its descriptors are not in order")
    _require(all(low < fd and low in numbers for fd, low in start.duplicates.items()), "a duplicate has no original")


def _header(start: ProgramStart, setting: JobSetting, request: _Request) -> list[int]:
    """The fields of struct request.  Adds what they refer to."""
    is_controlling = bool(start.tty_device and start.sid and setting.terminal_path)
    parent = setting.children.start if needs_launcher(start) else max(start.ppid, 1)
    descriptors = b"".join(_descriptor(one, start, setting, request) for one in start.descriptors)
    covers = _proc_covers(setting, request)
    slots = [request.slot(fd) for fd in (setting.go_fd, setting.cgroup_fd, setting.devpts_fd, setting.users_fd)]
    slots += len(request.fds), len(request.fds) + len(setting.tasks_fds)
    request.fds += setting.tasks_fds
    return [
        *(start.pid, max(start.ppid, 1), start.pgid, start.sid, parent, start.owner.uid, start.owner.gid),
        *(start.umask, start.nice, start.attributes.personality, start.no_new_privileges),
        is_controlling and start.foreground_pgid == start.pgid,
        max((one.fd + 1 for one in start.descriptors), default=0),
        *(start.blocked_signals, start.ignored_signals, start.inheritable_capabilities, start.ambient_capabilities),
        *slots,
        request.string(start.directory),
        request.string(start.path),
        request.string(setting.terminal_path) if is_controlling else 0,
        *request.span(b"%d" % (setting.children.start - 1)),
        *request.span(array.array("I", start.owner.groups).tobytes(), 4),
        *request.span(setting.seccomp_filter, 8),
        *request.strings(start.arguments),
        *request.strings(start.environment),
        *request.span(descriptors, _DESCRIPTOR.size),
        *request.span(covers, _COVER.size),
        *request.version(start.program),
        *request.version(start.script),
        *(limit for pair in start.rlimits for limit in pair),
    ]


def _descriptor(one: Descriptor, start: ProgramStart, setting: JobSetting, request: _Request) -> bytes:
    if one.fd in start.duplicates:
        return _DESCRIPTOR.pack(one.fd, _NONE, start.duplicates[one.fd], 0, 0, 0, 0)
    if one.fd in setting.given:
        return _DESCRIPTOR.pack(one.fd, request.slot(setting.given[one.fd]), _NONE, 0, 0, 0, 0)
    paths = {
        "null": _DEVICES.get(one.special_device, b""),
        "tty": setting.terminal_path,
        "file": os.fsencode(one.target) if one.inode else b"",
    }
    path = paths.get(one.kind, b"")
    _require(path.startswith(b"/"), f"its descriptor {one.fd} ({one.kind}) cannot be opened here")
    allowed = _OPEN_FLAGS | (0 if inherited_number(one.target) is None else os.O_CREAT)
    _require(not one.flags & ~allowed, f"its descriptor {one.fd} has the flags {one.flags:#o}")
    inode = one.inode if one.kind == "file" else 0
    return _DESCRIPTOR.pack(one.fd, _NONE, _NONE, request.string(path), one.flags, one.position, inode)


def _proc_covers(setting: JobSetting, request: _Request) -> bytes:
    return b"".join(
        _COVER.pack(request.string(os.fsencode(file)), request.string(os.fsencode(target)))
        for target, file in setting.proc_covers.items()
    )
