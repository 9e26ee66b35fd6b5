"""The offsets of the original's files, which both the body and others at home may move while it is away."""

from __future__ import annotations

import contextlib
import os

from migrated.linux.syscalls import pidfd_getfd
from migrated.probe.tree import Survey
from migrated.resources.files.shared_files import SharedFiles


def rightful_offset(agreed: int, home: int, body: int) -> int:
    """The offset of a file that home and the body may both have moved since they `agreed` on it.

    The side that moved it is right; where both did, the later place counts, so that nothing is overwritten.
    """
    if body == agreed:
        return home
    return body if home == agreed else max(home, body)


def put_offsets(tree: Survey, files: SharedFiles, offsets: dict[str, int]) -> None:
    """Set the offsets of the original's files, which others at home may share, to where they belong now."""
    moved = {
        entry.fd: (agreed, offsets[str(entry.fd)])
        for entry in tree.files
        if offsets.get(str(entry.fd), agreed := files.agreed_offset(entry)) != agreed
    }
    if not moved:
        return
    for number, fd in copies_of(tree.facts.pid, list(moved)).items():
        try:
            (agreed, body), home = moved[number], os.lseek(fd, 0, os.SEEK_CUR)
            if (offset := rightful_offset(agreed, home, body)) != home:  # else it may be further by now
                os.lseek(fd, offset, os.SEEK_SET)
        finally:
            os.close(fd)


def copies_of(pid: int, numbers: list[int]) -> dict[int, int]:
    """Our descriptors for the descriptions behind `numbers` of `pid`; those that are gone are left out."""
    copies: dict[int, int] = {}
    try:
        pidfd = os.pidfd_open(pid)
    except ProcessLookupError:
        return copies
    try:
        for number in numbers:
            with contextlib.suppress(OSError):
                copies[number] = pidfd_getfd(pidfd, number)
    finally:
        os.close(pidfd)
    return copies
