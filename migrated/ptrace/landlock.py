"""Checks whether a process is confined by Landlock, which no move can carry.

The kernel shows the rules to nobody.  But a confined thread may not inspect a process outside its sandbox, so it is
made to call kcmp(2) on a new process of its own user.  Source: Documentation/userspace-api/landlock.rst of Linux.
"""

from __future__ import annotations

import errno
import subprocess
from collections.abc import Sequence
from typing import Final

from migrated.core.x86 import Call
from migrated.linux.procfs import status_field, status_fields
from migrated.probe.maps import read_threads
from migrated.ptrace.seize import Freezable, release_all, seize_tree
from migrated.ptrace.tracee import InjectedCallFailed, Tracee

_KCMP_VM: Final = 1


def may_be_confined(pids: Sequence[int]) -> bool:
    """Whether a thread has no_new_privs, which Landlock demands of all but an administrator.  Raises ProcessGone."""
    return any(status_field(tid, "NoNewPrivs") == "1" for pid in pids for tid in read_threads(pid))


def is_confined(pids: Sequence[int], freezer: Freezable) -> bool:
    """Whether any thread of a frozen process tree is in a sandbox.

    The tree is being frozen again on return; the caller must wait for that.  Raises ProcessGone, OSError, TimeoutError.
    """
    tree = seize_tree(pids, freezer)
    try:
        return any(map(_has_confined_thread, tree.values()))
    finally:
        freezer.refreeze()
        release_all([thread for threads in tree.values() for thread in threads])


def _has_confined_thread(threads: Sequence[Tracee]) -> bool:
    status = status_fields(threads[0].tid)
    uid, gid = (int(status[name].split()[0]) for name in ("Uid", "Gid"))
    # Not a mere fork: the user may read the memory of this process, which must not hold our keys.
    with subprocess.Popen(
        ["/bin/cat"], stdin=subprocess.PIPE, user=uid, group=gid, extra_groups=[], env={}
    ) as outsider:
        try:
            return not all(_may_inspect(thread, outsider.pid) for thread in threads)
        finally:
            outsider.kill()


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
