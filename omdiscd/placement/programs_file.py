"""Keeps the programs that are worth placing in `programs.json` in the state directory.  Everything here blocks."""

import logging
from pathlib import Path
from typing import Final

import msgspec

from balancer.starts.lifetimes import Executable
from migrated.linux.records import FIRST_VERSION, UnreadableRecord, read_record
from omprotocol.atomic_file import replace_file
from omprotocol.installed_compilers import compilers_on
from omprotocol.json_names import encode_json

log = logging.getLogger(__name__)

FILE_NAME: Final = "programs.json"
_SEARCHED: Final = "/usr/local/bin:/usr/bin"


class _Stored(msgspec.Struct):
    version: int
    programs: list[Executable]


def load_programs(state_dir: Path) -> list[Executable]:
    """The stored programs; without any file, this machine's compilers."""
    try:
        stored = read_record(state_dir / FILE_NAME, _Stored, FIRST_VERSION)
    except UnreadableRecord as error:
        log.warning("placement.programs_unreadable", extra={"error": str(error)})
        stored = None
    if stored is not None:
        return stored.programs
    return [Executable(path) for path in compilers_on(_SEARCHED)]


def save_programs(state_dir: Path, programs: list[Executable]) -> None:
    """Replace the file atomically.  Only root can read it, since it names the programs of all users."""
    path = state_dir / FILE_NAME
    stored = _Stored(FIRST_VERSION, programs)
    try:
        replace_file(path, encode_json(stored), 0o600)
    except OSError as error:
        log.warning("placement.programs_not_stored", extra={"path": str(path), "error": error.strerror})
