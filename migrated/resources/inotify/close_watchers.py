"""Finds the files whose watchers would take a move for the end of the writing (IN_CLOSE_WRITE).  Only reads /proc.

A move passes on each description that can write (see deputy/open_writers).  But a mapping has no descriptor to pass,
and a file server cannot use one with O_DIRECT.
"""

import contextlib
import os
from collections.abc import Iterator

from migrated.core.deleted_suffix import DELETED
from migrated.linux.fs_syscalls import CLOSE_WRITE
from migrated.linux.procfs import fdinfo_lines
from migrated.mfs.server.undo.other_users import is_file_server, watched_files
from migrated.probe.fdinfo import inotify_watch
from migrated.probe.file_users import FileKey, all_pids, mapped_files
from migrated.probe.inotify_marks import Mark, inotify_descriptors
from migrated.probe.other_holders import identity
from migrated.probe.tree import Survey


def watched_for_close(tree: list[Survey]) -> str:
    """The name of such a file of the tree; empty if there is none.  The root comes first."""
    names = _opened_anew(tree)
    names |= {identity(os.path.dirname(name)): name for name in names.values()}
    for pid in all_pids() if names else ():
        with contextlib.suppress(OSError):  # it has ended
            if (key := next(watched_files(pid, _close_watches(pid), names), None)) and not is_file_server(pid):
                return names[key]
    return ""


def _opened_anew(tree: list[Survey]) -> dict[FileKey, str]:
    written = [one for each in tree for one in each.descriptors if one.kind == "file" and one.access != os.O_RDONLY]
    kept = tree[0].dormant_files | {(one.device, one.inode) for one in written}
    return {(one.device, one.inode): one.target for one in written if one.flags & os.O_DIRECT} | {
        key: one.name
        for key, one in mapped_files(each.facts.pid for each in tree).items()
        if one.is_writable and not (key in kept or one.is_semaphore or one.name.endswith(DELETED))
    }


def _close_watches(pid: int) -> Iterator[Mark]:
    for line in (line for fd in inotify_descriptors(pid) for line in fdinfo_lines(pid, fd)):
        if line.startswith("inotify ") and int((fields := inotify_watch(line))["mask"], 16) & CLOSE_WRITE:
            yield Mark(int(fields["sdev"], 16), int(fields["ino"], 16))
