"""Makes /mfs a symbolic link to a directory that no listing shows.

A program that walks the tree from /, such as `rsync --delete` in a system restore, must not reach other nodes.  Such a
program follows no symbolic link.  It does enter the real mount point, but finds it empty: the directory with the nodes
can only be looked up by its name.
"""

import errno
import logging
import os
import tempfile
from pathlib import Path
from typing import Final

log = logging.getLogger(__name__)

UNLISTED_NAME: Final = "nodes"


def unlisted_mount_point(run_dir: Path) -> Path:
    """Where the file system is mounted if /mfs is a link."""
    # A host recognises lookups of its guests' mount point by the last name, which is "mfs" for a plain mount too.
    return run_dir / "mnt" / "mfs"


def make_link(entry: Path, run_dir: Path) -> None:
    """Make `entry` the link, in place of the directory of a plain mount.  Raises OSError."""
    if _is_our_link(entry, run_dir):
        return
    entry.parent.mkdir(parents=True, exist_ok=True)
    if entry.is_dir():
        _remove_directory(entry)
    entry.symlink_to(_target(run_dir))


def remove_link(entry: Path, run_dir: Path) -> None:
    """Remove `entry` if `make_link` has made it.  Raises OSError."""
    if _is_our_link(entry, run_dir):
        entry.unlink()


def _target(run_dir: Path) -> Path:
    return unlisted_mount_point(run_dir) / UNLISTED_NAME


def _is_our_link(entry: Path, run_dir: Path) -> bool:
    return entry.is_symlink() and entry.readlink() == _target(run_dir)


def _remove_directory(entry: Path) -> None:
    """Files that were written there while nothing was mounted are kept under a new name."""
    try:
        entry.rmdir()
    except OSError as error:
        if error.errno != errno.ENOTEMPTY:
            raise
        kept = tempfile.mkdtemp(prefix=f"{entry.name}.old-", dir=entry.parent)
        os.rename(entry, kept)
        log.warning("mfs.directory_renamed", extra={"path": str(entry), "to": kept})
