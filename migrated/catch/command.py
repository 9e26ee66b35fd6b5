"""Works out the execve(2) call that has started a waiting process, and checks that another node can repeat it."""

import os
import re
import struct
from typing import Final, NamedTuple

from migrated.catch.description import FileVersion
from migrated.core.reasons.placing import NotPlaced, StaysHome
from migrated.core.x86 import PAGE_BYTES
from migrated.linux.cached_stat import size_and_mtime
from migrated.probe.status import read_auxv
from omprotocol.proc_stat import ProcStat

COMMAND_LIMIT_BYTES: Final = 120 << 10
"""For arguments and environment together."""
_AT_SECURE, _AT_EXECFN = 23, 31
_FIRST_LINE_BYTES: Final = 256  # BINPRM_BUF_SIZE
_FIRST_LINE: Final = re.compile(rb"#![ \t]*([^ \t\n\0]+)[ \t]*([^\n\0]*)")
_OWN_TREES: Final = (b"/proc/", b"/dev/", b"/sys/")
"""The directories that a jail does not take from home."""


class ExecCall(NamedTuple):
    """See the fields of the same names in `ProgramStart`."""

    path: bytes
    arguments: list[bytes]
    environment: list[bytes]
    directory: bytes
    program: FileVersion
    script: FileVersion | None


def read_exec_call(pid: int, stat: ProcStat) -> ExecCall:
    """The call of a process with these `stat_fields`.  Raises StaysHome, OSError."""
    auxiliary = dict(struct.iter_unpack("=QQ", read_auxv(pid)))
    if auxiliary[_AT_SECURE]:
        raise StaysHome(NotPlaced.START_PRIVILEGED())
    start, middle, end = stat.arg_start, stat.env_start, stat.env_end
    if end - start > COMMAND_LIMIT_BYTES:
        raise StaysHome(NotPlaced.START_TOO_LARGE(what="arguments and variables"))
    with open(f"/proc/{pid}/mem", "rb", buffering=0) as memory:
        strings = os.pread(memory.fileno(), end - start + PAGE_BYTES, start)
    path = strings[auxiliary[_AT_EXECFN] - start :].partition(b"\0")[0]
    arguments = strings[: middle - start].split(b"\0")[:-1]
    environment = strings[middle - start : end - start].split(b"\0")[:-1]

    directory, _ = _link(pid, b"cwd")
    executable, loaded = _link(pid, b"exe")
    called = os.path.join(directory, path)
    if called.startswith(_OWN_TREES) or (directory + b"/").startswith(_OWN_TREES):
        raise StaysHome(NotPlaced.START_BY_DESCRIPTOR())
    script = None
    if not os.path.samestat(os.stat(called), loaded):
        script, added = _read_script(called, directory, loaded)
        if arguments[: len(added) + 1] != [*added, path]:
            raise StaysHome(NotPlaced.START_FILE_CHANGED())
        arguments = arguments[len(added) :]
    return ExecCall(path, arguments, environment, directory, _version(executable, loaded), script)


def _link(pid: int, name: bytes) -> tuple[bytes, os.stat_result]:
    """Path and status of the process's "cwd" or "exe", which must still have that path."""
    link = b"/proc/%d/%s" % (pid, name)
    path, status = os.readlink(link), os.stat(link)
    try:
        if os.path.samestat(os.stat(path), status):
            return path, status
    except FileNotFoundError:
        pass
    raise StaysHome(NotPlaced.START_FILE_CHANGED())


def _read_script(path: bytes, directory: bytes, loaded: os.stat_result) -> tuple[FileVersion, list[bytes]]:
    """The script, and the arguments that the kernel has put before its name."""
    with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC), "rb", buffering=0) as file:
        line = _FIRST_LINE.match(os.pread(file.fileno(), _FIRST_LINE_BYTES, 0))
        version = _version(os.readlink(b"/proc/self/fd/%d" % file.fileno()), os.fstat(file.fileno()))
    if line is None or not os.path.samestat(os.stat(os.path.join(directory, line[1])), loaded):
        raise StaysHome(NotPlaced.START_INTERPRETER())
    return version, [word for word in (line[1], line[2].rstrip(b" \t")) if word]


def _version(path: bytes, status: os.stat_result) -> FileVersion:
    return FileVersion(path, *size_and_mtime(status))
