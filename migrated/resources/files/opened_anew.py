"""Finds the written files that a move would have to open anew.  Only reads /proc.

A move passes on each description that can write (see deputy/open_writers).  But a mapping has no descriptor to pass,
and a file server cannot use one with O_DIRECT.  The close of a second description would tell a watcher too early that
the writing has ended, and a watcher can begin at any time.
"""

import os

from migrated.core.deleted_suffix import DELETED
from migrated.probe.file_users import mapped_files
from migrated.probe.tree import Survey
from omprotocol.known_programs import WATCHED_COUNTERS


def opened_anew(tree: list[Survey]) -> str:
    """The name of such a file of the tree; empty if there is none.  The root comes first."""
    written = [one for each in tree for one in each.descriptors if one.kind == "file" and one.access != os.O_RDONLY]
    kept = tree[0].dormant_files | {(one.device, one.inode) for one in written}
    only_mapped = (
        one.name
        for key, one in mapped_files(each.facts.pid for each in tree).items()
        if one.is_writable and not (key in kept or one.is_semaphore or _is_never_finished(one.name))
    )
    return next((one.target for one in written if one.flags & os.O_DIRECT), next(only_mapped, ""))


def _is_never_finished(name: str) -> bool:
    """Whether no watcher can be waiting for this file's contents."""
    return name.endswith(DELETED) or bool(WATCHED_COUNTERS.fullmatch(name))
