"""Finds what /proc does not show and no move can carry: Landlock, MDWE, syscall user dispatch and MCL_FUTURE.

The kernel shows Landlock's rules to nobody.  But a confined thread may not inspect a process outside its sandbox, so it
is made to call kcmp(2) on a new process of its own user.
Sources: userspace-api/landlock.rst and admin-guide/syscall-user-dispatch.rst in Linux's documentation; prctl(2).
"""

import contextlib
import errno
import functools
import mmap
import os
import subprocess
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor

from migrated.core.reasons.staying import Why
from migrated.core.syscall_rules import SCRATCH_MARK
from migrated.core.x86 import PAGE_BYTES, Call
from migrated.linux import fs_syscalls
from migrated.linux.procfs import status_field, status_fields
from migrated.probe.status import stat_fields
from migrated.ptrace.seize import Freezable, release_all, seize_tree
from migrated.ptrace.short_transfers import stopped_transparently
from migrated.ptrace.tracee import InjectedCallFailed, Tracee
from omprotocol.reason import NO_REASON, Reason

_KCMP_VM, _SECBIT_NOROOT, _PR_GET_MDWE = 1, 1, 66
OutsiderFor = Callable[[int], int]
"""Returns the PID of a process outside any sandbox, with the real ids of a given thread."""


def sandbox_reason(outsider_for: OutsiderFor, pids: Sequence[int], freezer: Freezable) -> Reason:
    """The restriction that keeps a frozen process tree at home; empty if there is none.

    Start the root's outsider first.  The seize must be short, because the tree dies if this process does.
    The tree is being frozen again on return; the caller must wait for that.  Raises ProcessGone, OSError, TimeoutError.
    """
    tree = seize_tree(pids, freezer)
    threads = [thread for one in tree.values() for thread in one]
    try:
        if any(one.dispatches_calls() for one in threads):  # first, since an injected call would be dispatched too
            return Why.USER_DISPATCH()
        if any(denies_write_execute(main) for main, *_ in tree.values()):
            return Why.MDWE()
        if any(_locks_future_memory(main) for main, *_ in tree.values()):
            return Why.LOCKS_FUTURE_MEMORY()
        # Only root can confine a thread that lacks no_new_privs.  Such a sandbox is taken to cover its process.
        asked = (one for one in threads if one.tid in tree or status_field(one.tid, "NoNewPrivs") == "1")
        return NO_REASON if all(_may_inspect(one, outsider_for(one.tid)) for one in asked) else Why.LANDLOCK()
    finally:
        freezer.refreeze()
        release_all(threads)


def is_process_confined(pid: int) -> bool:
    """Whether Landlock confines a process that is not frozen.  If it is root's, it must have all capabilities."""
    with outsiders() as outsider_for:
        outsider = outsider_for(pid) if _owner_of(pid) else os.getpid()
        with stopped_transparently(pid) as main:
            return not _may_inspect(main, outsider)


def origin_of(pid: int) -> tuple[int, int] | None:
    """The PID and start time of the first process of its user from which a process descends.  None for root's.

    Only root can confine a process that lacks no_new_privs.  So all such processes of one origin are confined, or none.
    Raises OSError, ProcessGone.
    """
    uid, fields = _owner_of(pid), stat_fields(pid)
    while uid and (parent := fields.ppid) and _owner_of(parent) == uid:
        pid, fields = parent, stat_fields(parent)
    return (pid, fields.start_ticks) if uid else None


def _owner_of(pid: int) -> int:
    return os.stat(f"/proc/{pid}").st_uid


@contextlib.contextmanager
def outsiders() -> Iterator[OutsiderFor]:
    """The yielded function forks once for each pair of ids.  These processes end with the block."""
    with contextlib.ExitStack() as started:

        @functools.cache
        def with_ids(uid: int, gid: int) -> int:
            with ThreadPoolExecutor(1) as temporary:  # secure bits belong to a thread
                outsider = started.enter_context(temporary.submit(_start_outsider, uid, gid).result())
            started.callback(outsider.kill)
            return outsider.pid

        def outsider_for(tid: int) -> int:
            status = status_fields(tid)
            return with_ids(*(int(status[name].split()[0]) for name in ("Uid", "Gid")))

        yield outsider_for


def _start_outsider(uid: int, gid: int) -> subprocess.Popen[bytes]:
    if uid == 0:  # a thread may not inspect a process that has more capabilities
        fs_syscalls.prctl(fs_syscalls.PR_SET_SECUREBITS, _SECBIT_NOROOT)
    # Not a mere fork: the user may read the memory of this process, which must not hold our keys.
    return subprocess.Popen(["/bin/cat"], stdin=subprocess.PIPE, user=uid, group=gid, extra_groups=[], env={})


def denies_write_execute(main: Tracee) -> bool:
    """Whether the process of this stopped thread has PR_SET_MDWE.  Raises ProcessGone, OSError."""
    main.prepare()
    try:
        return bool(main.call(Call.PRCTL, _PR_GET_MDWE))
    except InjectedCallFailed as error:
        if error.errno != errno.EINVAL:  # before Linux 6.3
            raise
        return False
    finally:
        main.put_back()


def _locks_future_memory(main: Tracee) -> bool:
    """A new page of such a process exceeds its limit on locked memory, or cannot be dropped."""
    main.prepare()
    try:
        page = main.call(Call.MMAP, 0, PAGE_BYTES, 0, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS, SCRATCH_MARK, 0)
        try:
            main.call(Call.MADVISE, page, PAGE_BYTES, mmap.MADV_DONTNEED)
        finally:
            main.call(Call.MUNMAP, page, PAGE_BYTES)
    except InjectedCallFailed as error:
        if error.errno not in (errno.EAGAIN, errno.EINVAL, errno.ENOMEM):
            raise
        return error.errno != errno.ENOMEM
    finally:
        main.put_back()
    return False


def _may_inspect(thread: Tracee, pid: int) -> bool:
    thread.prepare()
    try:
        thread.call(Call.KCMP, pid, pid, _KCMP_VM, 0, 0)
    except InjectedCallFailed as error:
        if error.errno not in (errno.EPERM, errno.EACCES):
            raise
        return False
    finally:
        thread.put_back()
    return True
