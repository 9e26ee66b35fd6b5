"""The contents of `remote/PID/identity`, `stats` and `statm`, in openMosix's format.

Values come from this machine's /proc. A guest that leaves during the read gives `no-such-process`.
"""

from omdiscd.admin.interfaces import GuestHere
from omdiscd.admin.process_facts import no_such_process
from omprotocol.printable_text import printable
from omprotocol.proc_stat import ProcStat


def identity_text(guest: GuestHere) -> str:
    """The guest's identity on its home node. Raises MosixError `no-such-process`."""
    fields = _stat_fields(guest.pid)
    command = guest.command or fields.command
    # The jail keeps PIDs, groups and sessions as they are at home; seen from here they have other numbers.
    lines = {
        "uid": guest.uid,
        "gid": _real_gid(guest.pid) if guest.gid is None else guest.gid,
        "pid": guest.home_pid,
        "tgid": guest.home_pid,
        "pgrp": _inner(guest.pid, "NSpgid", guest.home_pid),
        "session": _inner(guest.pid, "NSsid", guest.home_pid),
        "nmigs": guest.nmigs,
        "command": _escaped(command),
    }
    return "".join(f"{name}={value}\n" for name, value in lines.items())


def stats_text(pid: int) -> str:
    """The content of `stats`: times in clock ticks, sizes in bytes and pages. Raises MosixError `no-such-process`."""
    fields = _stat_fields(pid)
    lines = {
        "utime": fields.utime,
        "cutime": fields.cutime,
        "nice": fields.nice,
        "state": fields.state,
        "vsize": fields.vsize,
        "rss": fields.rss,
        "nswap": fields.nswap,
        "cnswap": fields.cnswap,
    }
    return "".join(f"{name}={value}\n" for name, value in lines.items())


def statm_text(pid: int) -> str:
    """Like /proc/PID/statm. Raises MosixError `no-such-process`."""
    return _read(pid, "statm")


def _stat_fields(pid: int) -> ProcStat:
    try:
        return ProcStat.read(pid)
    except OSError:
        raise no_such_process(pid) from None


def _escaped(text: str) -> str:
    """Escape a process name, which could otherwise inject lines or terminal control sequences."""
    return printable(text.replace("\\", "\\\\"))


def _real_gid(pid: int) -> int:
    for line in _read(pid, "status").split("\n"):
        if line.startswith("Gid:"):
            return int(line.split()[1])
    raise no_such_process(pid)


def _inner(pid: int, name: str, default: int) -> int:
    for line in _read(pid, "status").split("\n"):
        if line.startswith(name + ":"):
            return int(line.split()[-1])
    return default


def _read(pid: int, name: str) -> str:
    try:
        with open(f"/proc/{pid}/{name}", encoding="utf-8", errors="replace", newline="") as file:
            return file.read(16384)
    except OSError:
        raise no_such_process(pid) from None
