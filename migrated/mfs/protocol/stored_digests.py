"""Keeps a node's digests in `digests.json` in the state directory while its daemon is stopped.  Everything here blocks.

The file exists only between an orderly stop and the next start.  After a power cut, a file's contents may not be those
that were read under its ctime, so no digest may survive one.
"""

import contextlib
import hashlib
from typing import Final

import msgspec

from migrated.linux.records import FIRST_VERSION, UnreadableRecord, read_record
from migrated.mfs.protocol.content_digests import DigestTable, FileDigest
from omprotocol.atomic_file import replace_file, sync_path
from omprotocol.paths import Paths

FILE_NAME: Final = "digests.json"


class _Stored(msgspec.Struct):
    version: int
    files: list[FileDigest]
    checksum: str


def store_digests(paths: Paths) -> None:
    """Write the node's table into the file.  Raises OSError.

    A ctime of whole seconds is left out.  The builder of a system image sets such a one, and the next image may have
    other contents under the same inode number, ctime and size.
    """
    with contextlib.closing(DigestTable(paths.run_dir)) as table:
        files = [entry for entry in table.entries() if entry.ctime_ns % 10**9]
    if files:
        stored = _Stored(FIRST_VERSION, files, _checksum(files))
        replace_file(paths.state_dir / FILE_NAME, msgspec.json.encode(stored), 0o600, sync=False)


def restore_digests(paths: Paths) -> None:
    """Move the file, if there is one, into the node's table.  Raises OSError, or UnreadableRecord after removing it."""
    if not (path := paths.state_dir / FILE_NAME).exists():
        return
    try:
        stored = read_record(path, _Stored, FIRST_VERSION)
    finally:
        path.unlink()
        sync_path(paths.state_dir)
    if stored is None or stored.checksum != _checksum(stored.files):
        raise UnreadableRecord(path, "it is damaged")
    with contextlib.closing(DigestTable(paths.run_dir)) as table:
        for entry in stored.files:
            table.add(entry)


def _checksum(files: list[FileDigest]) -> str:
    return hashlib.sha256(msgspec.json.encode(files)).hexdigest()
