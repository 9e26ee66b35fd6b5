"""Reconciles file offsets that both the body and other processes at home may have changed."""

import contextlib
import os

from migrated.core.offset_uses import AT_HOME_FROM
from migrated.linux.syscalls import pidfd_getfd
from migrated.probe.tree import Survey
from migrated.resources.files.shared_files import SharedFiles
from omprotocol import linux_calls


def merged_offset(agreed: int, home: int, body: int) -> int:
    """The offset of a file that home and the body may both have moved since they last `agreed` on it.

    The side that moved it wins.  If both did, the higher offset wins, so that nothing is overwritten.
    """
    if body == agreed:
        return home
    return body if home == agreed else max(home, body)


def apply_final_offsets(tree: Survey, files: SharedFiles, offsets: dict[str, int]) -> None:
    """Apply the body's final `offsets` to the deputy's files, which other processes at home may share."""
    moved = {
        entry.fd: (agreed, final)
        for entry in tree.files
        if (final := offsets.get(str(entry.fd), agreed := files.agreed_offset(entry))) != agreed
        and final < AT_HOME_FROM
    }
    if not moved:
        return
    for number, fd in copies_of(tree.facts.pid, list(moved)).items():
        try:
            (agreed, body), home = moved[number], os.lseek(fd, 0, os.SEEK_CUR)
            if (offset := merged_offset(agreed, home, body)) != home:  # a needless seek could undo a newer write
                os.lseek(fd, offset, os.SEEK_SET)
        finally:
            os.close(fd)


def copies_of(pid: int, numbers: list[int]) -> dict[int, int]:
    """Duplicate the descriptors `numbers` of `pid` into this process, skipping those that are gone."""
    copies: dict[int, int] = {}
    try:
        pidfd = linux_calls.pidfd_open(pid)
    except ProcessLookupError:
        return copies
    try:
        for number in numbers:
            with contextlib.suppress(OSError):
                copies[number] = pidfd_getfd(pidfd, number)
    finally:
        os.close(pidfd)
    return copies
