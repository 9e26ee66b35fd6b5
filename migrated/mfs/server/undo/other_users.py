"""Finds the processes that could change a job's files without an event, or during the rollback.  Runs in the shim."""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Collection

from migrated.mfs.protocol.inode import Key
from migrated.probe.file_users import all_pids, descends_from, mapped_files, open_files
from migrated.probe.status import ProcessVanished, parent_of


def used_by_others(changed: Collection[Key], replaced: Collection[Key], job: Collection[int], server: int) -> set[Key]:
    """Those of the `changed` files that a rollback must not touch.  Blocks.

    These are the files that another process has mapped or open for writing.  A descriptor of the job's ancestors does
    not count, since a shell has the output of its script open while it waits.  But no process may have a file open that
    is to be `replaced` by a copy.  `job`: its processes at home.  `server`: the PID of its file server.
    """
    pids = [pid for pid in all_pids() if pid not in (server, os.getpid())]
    mapped = mapped_files(pids)
    used = {key for key in changed if key in mapped and (mapped[key].is_writable or key in replaced)}
    waiting = _with_ancestors(job)
    for pid in pids:
        for key, link in open_files(pid).items():
            if key in replaced or (key in changed and pid not in waiting and _is_other_writer(pid, link, job)):
                used.add(key)
    return used


def _with_ancestors(pids: Collection[int]) -> set[int]:
    found: set[int] = set()
    for pid in pids:
        with contextlib.suppress(ProcessVanished):
            while pid and pid not in found:
                found.add(pid)
                pid = parent_of(pid)
    return found


def _is_other_writer(pid: int, link: str, job: Collection[int]) -> bool:
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it has closed the file meanwhile
        return bool(os.lstat(link).st_mode & stat.S_IWUSR) and not descends_from(pid, job)
    return False
