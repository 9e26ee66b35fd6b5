"""Decides which of a guest's intercepted system calls may need a recall.

Changes nothing, but accesses the guest's file system and so may block.  Numbers and arguments are those of x86-64.
"""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Iterable
from typing import Final

from migrated.core.errors import ProcessGone
from migrated.core.recall import Cause
from migrated.linux import seccomp_notify as calls
from migrated.linux.cached_stat import stat_cached
from migrated.linux.seccomp_notify import InterceptedCall
from migrated.probe.fds import open_flags
from migrated.probe.file_users import shared_for_writing
from migrated.probe.maps import own_id, read_status
from migrated.probe.relatives import in_vfork
from migrated.probe.sysv_ipc import objects
from migrated.relay.emulated_syscalls import AT_FDCWD, open_as_seen_by, read_path
from migrated.wire.recall_messages import RecallWanted

_ALWAYS: Final = {
    calls.SHMGET: Cause.SYSTEM_V,
    calls.SEMGET: Cause.SYSTEM_V,
    calls.MSGGET: Cause.SYSTEM_V,
    calls.MQ_OPEN: Cause.MESSAGE_QUEUE,
    calls.MQ_UNLINK: Cause.MESSAGE_QUEUE,
    calls.IO_URING_SETUP: Cause.IO_URING,
    calls.ARCH_PRCTL: Cause.AMX,
}
_ELF_32_BIT: Final = b"\x7fELF\x01"
_INSTALLED: Final = "/usr/"
"""Read-only mappings below it, such as glibc's gconv cache, are not checked: they are common, and never written."""


def cause_of(call: InterceptedCall) -> RecallWanted | None:
    """The recall request for an intercepted system call, or None if the call may run on this host.

    Raises OSError, ValueError, OverflowError, ProcessGone.
    """
    if call.number in _ALWAYS:
        return _wanted(call.tid, _ALWAYS[call.number])
    if call.number == calls.GETSID:
        return _wanted(call.tid, Cause.COMMAND, read_status(call.tid)["Name"])
    if call.number == calls.SHMAT:
        return None if call.integer(0) in objects("shm", call.tid) else _wanted(call.tid, Cause.SYSTEM_V)
    if call.number == calls.MMAP:
        fd = call.integer(4)
        is_writable = open_flags(call.tid, fd) & os.O_ACCMODE == os.O_RDWR  # mprotect(2) may follow
        return _mapping(call.tid, Cause.MAPPING, f"/proc/{call.tid}/fd/{fd}", is_writable=is_writable)
    return _program(call)


def hpc_entry(tid: int) -> RecallWanted:
    """The recall request for a thread that enters the hpc tree.  Raises ProcessGone."""
    return _wanted(tid, Cause.HPC_TREE)


def mapped_files(pids: Iterable[int]) -> list[RecallWanted]:
    """Home's files that these processes have mapped shared and writable, each once."""
    found: dict[int, RecallWanted] = {}
    for pid in pids:
        with contextlib.suppress(OSError, ProcessGone):  # it has ended, or unmapped the file
            for link in shared_for_writing(pid):
                if (wanted := _mapping(pid, Cause.MAPPED, str(link), is_writable=True)) is not None:
                    found.setdefault(wanted.inode, wanted)
    return list(found.values())


def _mapping(tid: int, cause: Cause, link: str, *, is_writable: bool) -> RecallWanted | None:
    status, name = stat_cached(link), os.readlink(link)
    is_homes = stat.S_ISREG(status.st_mode) and status.st_dev == stat_cached(f"/proc/{tid}/root").st_dev
    if not is_homes or (not is_writable and name.startswith(_INSTALLED)):
        return None
    return _wanted(tid, cause, name, status.st_ino, is_writable=is_writable)


def _program(call: InterceptedCall) -> RecallWanted | None:
    is_at = call.number == calls.EXECVEAT
    directory = call.integer(0) if is_at else AT_FDCWD
    path = os.fsdecode(read_path(call, call.words[1 if is_at else 0]))
    fd = open_as_seen_by(call.tid, directory, path) if path else os.open(f"/proc/{call.tid}/fd/{directory}", os.O_PATH)
    try:
        link = f"/proc/self/fd/{fd}"
        if not stat.S_ISREG(stat_cached(link).st_mode):
            return None
        with open(link, "rb", buffering=0) as file:
            if file.read(len(_ELF_32_BIT)) != _ELF_32_BIT:
                return None
        name = os.readlink(link)
    finally:
        os.close(fd)
    # After a vfork no recall is possible: the parent cannot be stopped until this call has run.
    is_vforked = in_vfork(int(read_status(call.tid)["PPid"]), call.tid)
    return None if is_vforked else _wanted(call.tid, Cause.PROGRAM_32_BIT, name)


def _wanted(tid: int, cause: Cause, name: str = "", inode: int = 0, *, is_writable: bool = False) -> RecallWanted:
    status = read_status(tid)
    text = os.fsencode(name).decode(errors="replace")
    return RecallWanted(cause, own_id(status, "NStgid"), own_id(status, "NSpid"), text, inode, is_writable)
