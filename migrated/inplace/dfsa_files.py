"""Keeps a returning process on the very files that it had open or mapped below a DFSA directory.

There the body uses the host's copies, whose inode numbers say nothing at home, and an upgrade may have given their
paths to other files.  Like the DFSA fingerprint, this tells files apart by size and modification time.
"""

from __future__ import annotations

import contextlib
import stat
from collections.abc import Collection, Iterator

from msgspec.structs import replace

from migrated.core.deleted_suffix import DELETED
from migrated.core.reasons.returning import WhyNotBack
from migrated.linux.cached_stat import size_and_mtime, stat_cached
from migrated.probe.maps import Mapping
from migrated.probe.same_files import is_below
from migrated.ptrace.process_state import BodyState, OpenFile
from omprotocol.reason import Reason

Version = tuple[int, int]


def read_dfsa_files(pid: int, state: BodyState, directories: Collection[str]) -> dict[str, Version]:
    """On the host: the version of each regular file below `directories` that the stopped body uses.  Raises OSError."""
    found = {}
    for path, link in _links(pid, state.mappings, state.files):
        if path not in found and is_below(path, directories) and not path.endswith(DELETED):
            status = stat_cached(link)
            if stat.S_ISREG(status.st_mode):
                found[path] = size_and_mtime(status)
    return found


def follow_upgrades(pid: int, state: BodyState, mappings: list[Mapping], files: list[OpenFile]) -> None:
    """Change the paths in `state` to the present names of the files that the deputy `pid` still has.

    `mappings`, `files`: the deputy's.
    """
    renamed = {}
    starts = {one.start: one.name for one in state.mappings}
    for own in mappings:
        path = starts.get(own.start, "")
        if own.name != path and _is_version(_map_link(pid, own), state.dfsa_files.get(path)):
            renamed[path] = own.name
    state.mappings = [replace(one, name=renamed[one.name]) if one.name in renamed else one for one in state.mappings]
    state.dfsa_files |= {new: state.dfsa_files[old] for old, new in renamed.items()}
    at_home = {one.fd: one for one in files}
    for file in state.files:
        version, kept = state.dfsa_files.get(file.link), at_home.get(file.fd)
        if version and kept and kept.link != file.link and _is_version(f"/proc/{pid}/fd/{file.fd}", version):
            file.link, file.inode = kept.link, kept.inode
            state.dfsa_files[file.link] = version


def upgrade_reasons(pid: int, state: BodyState) -> list[Reason]:
    """Why the deputy `pid` cannot open the body's files by their paths; empty if it can."""
    paths = {path for path, _ in _links(pid, state.mappings, state.files) if not path.endswith(DELETED)}
    return [
        WhyNotBack.OTHER_FILE(path=path)
        for path in sorted(paths & state.dfsa_files.keys())
        if not _is_version(f"/proc/{pid}/root{path}", state.dfsa_files[path])
    ]


def replaced_file(pid: int, state: BodyState, mappings: list[Mapping]) -> str:
    """After the restore: the path of a file that was replaced since `upgrade_reasons`; empty if there is none.

    `mappings`: those that the process has now.
    """
    paths = {one.start: one.name for one in state.mappings}
    as_in_body = [replace(one, name=paths.get(one.start, "")) for one in mappings]
    for path, link in _links(pid, as_in_body, state.files):
        if path in state.dfsa_files and not _is_version(link, state.dfsa_files[path]):
            return path
    return ""


def _links(pid: int, mappings: list[Mapping], files: list[OpenFile]) -> Iterator[tuple[str, str]]:
    """The path and the link in /proc of each mapped or open file."""
    yield from ((one.name, _map_link(pid, one)) for one in mappings if one.is_file)
    yield from ((one.link, f"/proc/{pid}/fd/{one.fd}") for one in files)


def _map_link(pid: int, mapping: Mapping) -> str:
    return f"/proc/{pid}/map_files/{mapping.start:x}-{mapping.end:x}"


def _is_version(path: str, version: Version | None) -> bool:
    if version is not None:
        with contextlib.suppress(FileNotFoundError, NotADirectoryError):
            return size_and_mtime(stat_cached(path)) == version
    return False
