"""Looks up what the rules in `automatic` need: names of a program, its control group, its desktop servers, uids."""

from __future__ import annotations

import contextlib
import os
import pwd
import re
import zlib
from collections.abc import Iterable

from migrated.probe.fds import socket_links
from migrated.probe.inet_diag import inet_sockets, open_diag
from migrated.probe.unix_diag import unix_sockets
from omdiscd.balancing.automatic import Selection
from omdiscd.balancing.cgroups import read_file
from omdiscd.balancing.settings import BalancingForm

_SERVERS = (
    ("display", re.compile(rb"/\.X11-unix/X\d+$|/wayland-\d+$")),
    ("sound", re.compile(rb"/pulse/native$|/pipewire-\d+(-manager)?$|/jack_\w+$")),
)
_X11_PORTS = range(6000, 6064)
_COMMAND_LINE_BYTES = 4096
_INTERPRETER = re.compile(r"(python|pypy|perl|ruby|php|lua|node|julia|java|R|[gm]?awk|(ba|da|z)?sh)[\d.]*")
_SPAWNED_WORKER = re.compile(rb"from multiprocessing\.(spawn|forkserver) |\.popen_loky_posix$|\.resource_tracker ")
_TEMPORARY = re.compile(rb"(/var)?/tmp/[^/]+")
_OPERAND_BYTES = 64  # code on the command line often ends in values that differ between runs


def selection_of(form: BalancingForm) -> Selection:
    """The include and exclude lists of the configuration, without unknown users. Blocks on the name service."""

    def uids(users: Iterable[str | int]) -> frozenset[int]:
        return frozenset(uid for user in users if (uid := uid_of(user)) is not None)

    return Selection(uids(form.include_users), uids(form.exclude_users), form.include_programs, form.exclude_programs)


def uid_of(user: str | int) -> int | None:
    """The uid for a login name or a number; None if there is no such name. Blocks on the name service."""
    if isinstance(user, int) or user.isdecimal():
        return int(user)
    try:
        return pwd.getpwnam(user).pw_uid
    except (KeyError, ValueError):
        return None


def program_names(pid: int, command: str) -> set[str]:
    """Path and file name of the executable, and of the script or Python module that it runs. `command`: its comm."""
    paths = []
    with contextlib.suppress(OSError):  # it has ended
        paths.append(os.readlink(f"/proc/{pid}/exe").removesuffix(" (deleted)"))
        with open(f"/proc/{pid}/cmdline", "rb", buffering=0) as file:
            arguments = os.fsdecode(file.read(_COMMAND_LINE_BYTES)).split("\0")
        # The kernel names a process after its script, cut to 15 bytes; the interpreter may have one option.
        paths += [word for word in arguments[:3] if os.path.basename(word)[:15] == command]
        if command.startswith("python") and "-m" in arguments[1:3]:
            paths += arguments[arguments.index("-m") + 1 :][:1]
    return {name for path in paths for name in (path, os.path.basename(path))}


def arguments_of(pid: int) -> list[bytes]:
    """The beginning of a process's command line, without the program's name; empty if it has ended."""
    with contextlib.suppress(OSError), open(f"/proc/{pid}/cmdline", "rb", buffering=0) as file:
        return file.read(_COMMAND_LINE_BYTES).split(b"\0")[1:]
    return []


def program_key(uid: int, command: str, names: Iterable[str], arguments: Iterable[bytes]) -> str:
    """Identifies the runs of one program by one user. `names`: the result of `program_names`.

    An interpreter is told apart by a checksum of its first operand, which is its script or its code.
    """
    operand = b""
    if _INTERPRETER.fullmatch(command):
        operand = next((word for word in arguments if not word.startswith(b"-") or b"--file=" in word), b"")
    return " ".join([str(uid), *sorted(names), str(zlib.crc32(operand[:_OPERAND_BYTES]))])


def arguments_key(arguments: Iterable[bytes]) -> int:
    """A checksum of the arguments that are the same each time: without those that name a temporary file."""
    return zlib.crc32(b"\0".join(word for word in arguments if not _TEMPORARY.fullmatch(word)))


def is_worker_without_semaphores(pid: int, arguments: Iterable[bytes]) -> bool:
    """Whether this is a worker or helper that `multiprocessing` or loky has spawned, and has no semaphore open."""
    if any(map(_SPAWNED_WORKER.search, arguments)):
        with contextlib.suppress(OSError), open(f"/proc/{pid}/maps", "rb") as maps:  # it has ended
            return b" /dev/shm/sem." not in maps.read()
    return False


def control_group(pid: int) -> str:
    """The path of the process in systemd's hierarchy; empty if it has ended."""
    lines = (line.split(":", 2) for line in read_file(f"/proc/{pid}", "cgroup").splitlines())
    paths = {fields[1]: fields[2] for fields in lines if len(fields) == 3}
    return paths.get("name=systemd", "/").removesuffix("/") or paths.get("", "")


class DesktopClients:
    """Finds sockets connected to a display or sound server. Queries the kernel once, on first use."""

    def __init__(self) -> None:
        self._servers: dict[str, str] | None = None

    def server_of(self, pid: int) -> str:
        """The kind of server that the process is connected to: "display", "sound", or empty."""
        links = socket_links(pid)
        if links and self._servers is None:
            self._servers = _servers_by_link()
        known = self._servers or {}
        return min((known[link] for link in links if link in known), default="")


def _servers_by_link() -> dict[str, str]:
    found: dict[str, str] = {}
    # Without sock_diag no sockets are listed; the survey then keeps such a process at home.
    with contextlib.suppress(OSError):
        sockets = unix_sockets()
        for one in sockets.values():
            name = sockets[one.peer].name.rstrip(b"\0") if one.peer in sockets else b""
            found |= {f"socket:[{one.inode}]": kind for kind, pattern in _SERVERS if pattern.search(name)}
    with contextlib.suppress(OSError), open_diag() as asking:
        for connection in inet_sockets(asking, connections=True):
            address, port = connection.remote
            if port in _X11_PORTS and address.startswith(("127.", "::1", "::ffff:127.")):  # as ssh -X forwards it
                found[f"socket:[{connection.inode}]"] = "display"
    return found
