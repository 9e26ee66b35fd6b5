"""Reads what a child of vfork(2) has changed about itself, as the system calls by which a new child does the same.

Its memory needs no care, since that is its parent's.  The list is closed: a child that differs from its parent in any
other way that the kernel shows is refused.
"""

import fcntl
import itertools
import os
import re
import struct
from collections.abc import Iterator
from typing import Final

from migrated.core.deleted_suffix import DELETED
from migrated.core.x86 import WORD, Call
from migrated.linux.procfs import innermost_id
from migrated.linux.syscalls import PR_GET_PDEATHSIG, PR_SET_PDEATHSIG
from migrated.probe.maps import own_id, read_status
from migrated.probe.other_holders import identity
from migrated.probe.paths import read_own_links
from migrated.probe.status import children, read_facts
from migrated.ptrace.capabilities import credential_calls, credentials_of, read_thread_credentials
from migrated.ptrace.fd_state import PATH_ONLY_FLAGS, is_same_open_file, read_limits, read_open_files
from migrated.ptrace.process_state import OpenFile
from migrated.ptrace.scratch import scratch_in
from migrated.ptrace.tracee import Tracee
from migrated.ptrace.vfork_code import Replayed

_SAME_STATUS: Final = ("Seccomp_filters", "Cpus_allowed")
_SAME_LINKS: Final = ("root", "ns/user", "ns/mnt", "ns/net", "ns/uts", "ns/ipc", "ns/pid")
_LENT_KINDS: Final = ("file", "directory", "pipe")
_OF_KERNEL: Final = ("/proc/", "/sys/")
_SIGACTION_BYTES = _ITIMER_BYTES = 32
_LAST_FD: Final = 0xFFFF_FFFF


class CannotRepeat(Exception):
    """A new child could not be given this child's state."""


def calls_to_repeat(parent_tid: int, child: Tracee, lent: dict[int, str]) -> list[Replayed]:
    """The calls that make a new child of `parent_tid` equal to the prepared `child`.

    Adds to `lent` the child's own files that the new child must inherit: its number for each -> "cwd" or "fd/N".  A
    path might no longer lead to them, and the peers of a FIFO would notice if it were closed in between.

    Raises CannotRepeat, OSError, ProcessGone.
    """
    pid = child.tid
    inherited, own = read_status(parent_tid), read_status(pid)
    is_equal = all(inherited.get(name) == own.get(name) for name in _SAME_STATUS)
    if not is_equal or not all(_has_same(link, parent_tid, pid) for link in _SAME_LINKS) or children(pid):
        raise CannotRepeat
    calls = [*_credentials(parent_tid, child), *_files(parent_tid, pid, lent), *_group(parent_tid, pid)]
    calls.append((Call.UMASK, int(own["Umask"], 8)))
    limits = read_limits(pid).items() - read_limits(parent_tid).items()
    calls += [(Call.PRLIMIT64, 0, number, struct.pack("=2Q", *limit), 0) for number, limit in limits]
    if (nice := os.getpriority(os.PRIO_PROCESS, pid)) != os.getpriority(os.PRIO_PROCESS, parent_tid):
        calls.append((Call.SETPRIORITY, os.PRIO_PROCESS, 0, nice))
    if (policy := os.sched_getscheduler(pid)) != os.sched_getscheduler(parent_tid):
        calls.append((Call.SCHED_SETSCHEDULER, 0, policy, struct.pack("=i", 0)))
    changed = [int(status[name], 16) for status in (inherited, own) for name in ("SigCgt", "SigIgn")]
    signals = [signo for signo in range(1, 65) if any(bits >> signo - 1 & 1 for bits in changed)]
    return [*calls, *_asked_of(child, signals)]


def _has_same(link: str, parent_tid: int, pid: int) -> bool:
    return os.path.samefile(f"/proc/{parent_tid}/{link}", f"/proc/{pid}/{link}")


def _credentials(parent_tid: int, child: Tracee) -> Iterator[Replayed]:
    """They come first, so that no path is opened with more rights than the child has."""
    own = read_thread_credentials(child)
    if own != (inherited := credentials_of(parent_tid, own.securebits)):
        yield from credential_calls(inherited, own)


def _asked_of(child: Tracee, signals: list[int]) -> Iterator[Replayed]:
    """The state that /proc does not show."""
    with scratch_in(child) as scratch:
        for which in range(3):
            child.call(Call.GETITIMER, which, scratch)
            if any(timer := child.read(scratch, _ITIMER_BYTES)):
                yield Call.SETITIMER, which, timer, 0
        for signo in signals:
            child.call(Call.RT_SIGACTION, signo, 0, scratch, 8)
            yield Call.RT_SIGACTION, signo, child.read(scratch, _SIGACTION_BYTES), 0, 8
        child.call(Call.PRCTL, PR_GET_PDEATHSIG, scratch)
        yield Call.PRCTL, PR_SET_PDEATHSIG, int.from_bytes(child.read(scratch, 4), "little")
    yield Call.PERSONALITY, child.call(Call.PERSONALITY, WORD)


def _files(parent_tid: int, pid: int, lent: dict[int, str]) -> Iterator[Replayed]:
    """The working directory and the descriptors.

    Each file that needs another number first goes to a spare one, so that no source is overwritten too early.
    """
    inherited, own = read_open_files(parent_tid), read_open_files(pid)
    used = {file.fd for file in (*inherited, *own)}
    free = (fd for fd in itertools.count() if fd not in used)
    spare: dict[int, int] = {}
    kept = []
    if not _has_same("cwd", parent_tid, pid):
        (path,) = read_own_links(pid, ["cwd"])
        if path.startswith(_OF_KERNEL):
            yield Call.CHDIR, _for_successor(path, pid)
        else:
            lent[number := next(free)] = "cwd"
            yield Call.FCHDIR, number
    for file in own:
        sources = [
            one.fd
            for one in inherited
            if one.link == file.link and is_same_open_file((parent_tid, one.fd), (pid, file.fd))
        ]
        if file.fd in sources:
            yield Call.FCNTL, file.fd, fcntl.F_SETFD, fcntl.FD_CLOEXEC if file.flags & os.O_CLOEXEC else 0
        elif file.twin in spare:
            spare[file.fd] = spare[file.twin]
        elif sources:
            spare[file.fd] = next(free)
            yield Call.DUP2, sources[0], spare[file.fd]
        elif path := _path_to_reopen(file, pid, parent_tid, inherited):
            spare[file.fd] = next(free)
            yield Call.OPEN, _for_successor(path, pid), file.flags & ~PATH_ONLY_FLAGS | os.O_NOCTTY
            yield Call.DUP2, None, spare[file.fd]
            if file.offset:
                yield Call.LSEEK, spare[file.fd], file.offset, os.SEEK_SET
        elif file.kind in _LENT_KINDS and file.link.startswith("/"):
            spare[file.fd] = next(free)
            lent[spare[file.fd]] = f"fd/{file.fd}"
        elif file.flags & os.O_CLOEXEC:
            continue  # another thread of the parent has closed it since the vfork
        else:
            raise CannotRepeat
        kept.append(file.fd)
    for file in own:
        if file.fd in spare:
            yield Call.DUP3, spare[file.fd], file.fd, file.flags & os.O_CLOEXEC
    for below, above in itertools.pairwise([-1, *kept, _LAST_FD + 1]):
        if above - below > 1:
            yield Call.CLOSE_RANGE, below + 1, above - 1, 0


def _path_to_reopen(file: OpenFile, pid: int, parent_tid: int, inherited: list[OpenFile]) -> str:
    """Empty for a file that can be lent.

    What a file of the kernel shows depends on its node.  And a parent would lose its record locks by lending a file.
    """
    if file.kind in ("device", "tty") or (file.link.startswith(_OF_KERNEL) and not file.link.endswith(DELETED)):
        return file.link
    same = (one.fd for one in inherited if one.kind == "file" and one.inode == file.inode)
    key = identity(f"/proc/{pid}/fd/{file.fd}")
    return next((f"/proc/self/fd/{fd}" for fd in same if identity(f"/proc/{parent_tid}/fd/{fd}") == key), "")


def _for_successor(path: str, pid: int) -> bytes:
    """The argument by which the new child opens what was `path` for the child `pid`."""
    return os.fsencode(re.sub(rf"^/proc/{innermost_id(pid)}\b", "/proc/self", path)) + b"\0"


def _group(parent_tid: int, pid: int) -> Iterator[Replayed]:
    """A terminal that the child has taken, given up or claimed for its new group would not follow its successor."""
    parent, child = read_facts(parent_tid), read_facts(pid)
    if child.tty_device != (0 if child.sid == pid else parent.tty_device) or child.foreground_pgid == pid:
        raise CannotRepeat
    if child.sid == pid:
        yield (Call.SETSID,)
    elif child.pgid != parent.pgid:
        yield Call.SETPGID, 0, 0 if child.pgid == pid else own_id(read_status(pid), "NSpgid")
