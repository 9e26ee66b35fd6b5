"""Facts about local processes from /proc: identity, owner, ancestors, program.

A process that exits while it is being read gives `no-such-process`, never another exception.
"""

import os
import signal
from collections.abc import Collection, Iterator
from typing import NamedTuple

from migrated.linux.cached_stat import stat_cached
from migrated.linux.procfs import read_proc, status_field
from omdiscd.core.admin_process import ProcessIdentity
from omprotocol.errors import EXIT_NOT_FOUND, MosixError
from omprotocol.job_mark import JOB_VARIABLE
from omprotocol.proc_stat import ProcStat

_JOB_MARK = b"\0" + JOB_VARIABLE.encode() + b"="
MAX_PARENTS = 64
"""How many ancestors are searched for inherited settings."""


class ProcessStat(NamedTuple):
    """One line of `/proc/PID/stat`, as far as it is needed."""

    identity: ProcessIdentity
    command: str
    state: str
    parent: int


def no_such_process(pid: int) -> MosixError:
    """The error for a PID that does not exist."""
    return MosixError("no-such-process", f"No such process ({pid}).", EXIT_NOT_FOUND)


def read_stat(pid: int) -> ProcessStat:
    """Facts of one process. Raises MosixError `no-such-process`."""
    try:
        stat = ProcStat.read(pid)
        return ProcessStat(ProcessIdentity(pid, stat.start_ticks), stat.command, stat.state, stat.ppid)
    except OSError, IndexError:
        raise no_such_process(pid) from None


def owner(pid: int) -> int:
    """The effective uid of a process, or 0 if it is not dumpable. Raises `no-such-process`."""
    try:
        return os.stat(f"/proc/{pid}").st_uid if pid > 0 else _refuse(pid)
    except OSError:
        raise no_such_process(pid) from None


def all_owners(pid: int) -> frozenset[int]:
    """Real, effective, saved and file system uid of a process. Raises `no-such-process`."""
    try:
        with open(f"/proc/{pid}/status", "rb") as status:
            for line in status:
                if line.startswith(b"Uid:"):
                    return frozenset(map(int, line.split()[1:]))
    except OSError:
        pass
    raise no_such_process(pid)


def program(pid: int) -> str:
    """The device and inode of the process's executable; empty if unreadable."""
    try:
        found = stat_cached(f"/proc/{pid}/exe")
    except OSError:
        return ""
    return f"{found.st_dev}:{found.st_ino}"


def image(pid: int) -> str:
    """A value that changes with every exec, even of the same program: the executable and the stack address."""
    try:
        return f"{program(pid)}:{ProcStat.read(pid).startstack}"
    except OSError, IndexError:
        return ""


def pid_namespace(pid: int) -> str:
    """What identifies the PID namespace of a process; empty when that cannot be read."""
    try:
        return os.readlink(f"/proc/{pid}/ns/pid")
    except OSError:
        return ""


def job_of(pid: int) -> int:
    """The PID of the mosrun job whose environment this process has; 0 for none."""
    try:
        text = read_proc(pid, "environ")  # all of it, since mosrun puts its variable last
    except OSError:
        return 0
    _, mark, rest = (b"\0" + text).partition(_JOB_MARK)
    value = rest.partition(b"\0")[0]
    return int(value) if mark and value.isdigit() and len(value) < 10 else 0


def exists(pid: int) -> bool:
    """Whether a process with this PID exists."""
    return pid > 0 and os.path.exists(f"/proc/{pid}")


def is_being_killed(tid: int) -> bool:
    """Whether the thread ends when its system call returns.  The kernel turns a fatal signal into a pending SIGKILL."""
    try:
        return bool(int(status_field(tid, "SigPnd"), 16) >> (signal.SIGKILL - 1) & 1)
    except OSError:
        return False  # it is outside this PID namespace


def process_of(pid: int) -> int:
    """The thread group id of a thread; FUSE requests carry thread ids. Raises MosixError."""
    try:
        with open(f"/proc/{pid}/status", "rb") as status:
            for line in status.read(4096).split(b"\n"):  # a name may have a carriage return
                if line.startswith(b"Tgid:"):
                    return int(line.split()[1])
    except OSError:
        pass
    raise no_such_process(pid)


def parents(pid: int) -> Iterator[ProcessIdentity]:
    """The ancestors of a process, nearest first, at most MAX_PARENTS; fewer if one exits meanwhile."""
    try:
        parent = read_stat(pid).parent
        for _ in range(MAX_PARENTS):
            if parent <= 0:
                return
            stat = read_stat(parent)
            yield stat.identity
            parent = stat.parent
    except MosixError:
        return


def descends_from(pid: int, others: Collection[int]) -> bool:
    """Whether the process, one of its ancestors or its mosrun job is among `others`."""
    return bool(others) and (pid in others or any(one.pid in others for one in parents(pid)) or job_of(pid) in others)


def all_pids() -> list[int]:
    """Every PID of this PID namespace now."""
    return [int(name) for name in os.listdir("/proc") if name.isdecimal()]


def last_pid() -> int:
    """The PID that this PID namespace has given out last."""
    with open("/proc/loadavg", "rb") as load:
        return int(load.read().split()[-1])


def pids_since(earlier: int | None) -> list[int]:
    """The processes that have started since `last_pid` was `earlier`; all for None."""
    pids, last = all_pids(), last_pid()
    if earlier is None:
        return pids
    has_wrapped = last < earlier
    return [pid for pid in pids if (earlier < pid or pid <= last if has_wrapped else earlier < pid <= last)]


def _refuse(pid: int) -> int:
    raise no_such_process(pid)
