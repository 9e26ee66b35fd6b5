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
from migrated.probe.status import ProcessVanished, read_facts, stat_fields
from migrated.probe.unix_diag import unix_sockets
from omdiscd.balancing.automatic import Selection
from omdiscd.balancing.cgroups import read_file
from omdiscd.configuration.sections import BalancingForm

_SERVERS = (
    ("display", re.compile(rb"/\.X11-unix/X\d+$|/wayland-\d+$")),
    ("sound", re.compile(rb"/pulse/native$|/pipewire-\d+(-manager)?$|/jack_\w+$")),
)
_X11_PORTS = range(6000, 6064)
_COMMAND_LINE_BYTES = 4096
_INTERPRETER = re.compile(
    r"(python|pypy|perl|ruby|php|lua|luajit|node|julia|java|dotnet|mono|R|octave(-cli)?|guile|[gm]?awk|(ba|da|z|tcl)?sh)"
    r"[-\d.]*"
)
_OPTIONS_WITH_VALUE = {
    "python": (b"-W", b"-X"),
    "pypy": (b"-W", b"-X"),
    "perl": (b"-I",),
    "ruby": (b"-I", b"-r"),
    "php": (b"-c", b"-d"),
    "node": (b"-r", b"--require", b"--import"),
    "julia": (b"-t", b"--threads", b"-p", b"--procs", b"-J"),
    "java": (b"-cp", b"-classpath", b"--class-path", b"-p", b"--module-path", b"--add-opens", b"--add-modules"),
    "bash": (b"-o", b"-O"),
}
_SPAWN_DEPTH = 3  # a worker, its fork server, and perhaps a pool within a pool
_SPAWNED_WORKER = re.compile(rb"from multiprocessing\.(spawn|forkserver) |\.popen_loky_posix$|\.resource_tracker ")
_TEMPORARY = re.compile(rb"(/var)?/tmp/[^/]+")
_CODE = re.compile(rb"[\s;(]")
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


def spawner_arguments(pid: int, arguments: list[bytes]) -> list[bytes]:
    """For a worker that `multiprocessing` or loky has spawned, the arguments of the program it works for; else none."""
    found: list[bytes] = []
    with contextlib.suppress(ProcessVanished, OSError):
        for _ in range(_SPAWN_DEPTH):
            if not any(map(_SPAWNED_WORKER.search, arguments)):
                break
            pid = int(stat_fields(pid)[1])
            found = arguments = arguments_of(pid)
    return found


def program_key(
    uid: int, command: str, names: Iterable[str], arguments: Iterable[bytes], spawner: Iterable[bytes] = ()
) -> str:
    """Identifies the runs of one program by one user. `names`, `spawner`: see `program_names`, `spawner_arguments`.

    An interpreter is told apart by a checksum of its first operand, which is its script, module or code. The spawned
    workers of all pools have the same operand, so that of their spawner is added.
    """
    names, operands = sorted(names), b""
    if interpreter := next(filter(None, map(_INTERPRETER.fullmatch, (command, *names))), None):
        operands = b"".join(_operand(interpreter[1], words) for words in (arguments, spawner))
    return " ".join([str(uid), *names, str(zlib.crc32(operands))])


def program_of(pid: int) -> str:
    """The `program_key` of a process or a deputy; empty if it has ended."""
    try:
        uid, command = os.stat(f"/proc/{pid}").st_uid, read_facts(pid).comm
    except (ProcessVanished, OSError):
        return ""
    names, arguments = program_names(pid, command), arguments_of(pid)
    return program_key(uid, command, names, arguments, spawner_arguments(pid, arguments)) if names else ""


def _operand(interpreter: str, arguments: Iterable[bytes]) -> bytes:
    words = iter(arguments)
    for word in words:
        if word in _OPTIONS_WITH_VALUE.get(interpreter, ()):
            next(words, None)
        elif not word.startswith(b"-") or b"--file=" in word:
            return word[:_OPERAND_BYTES] if _CODE.search(word) else word
    return b""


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
