"""The journal: home's record on disk of each process that is moving or away, one file per process.

The home shim writes it before every step that changes which copy may run; the daemon reads it at startup.  A record is
replaced atomically, and by default `Journal.write` syncs the file and its directory.  All calls block, so the daemon's
loop uses them only at startup.
"""

from pathlib import Path
from typing import Any, Protocol

import msgspec

from migrated.core.commit_states import State, advance
from migrated.linux.records import UnreadableRecord, read_record
from migrated.probe.timed_waits import Wait
from omprotocol.atomic_file import replace_file, sync_path

VERSION = 1
"""The record format.  Raise it for a change that an older release would misread, not for a new field with a default."""
_SUFFIX = ".json"


class Ending(msgspec.Struct, frozen=True):
    """How the body ended: with exit status `status` if `exited`, otherwise by the signal `status`."""

    exited: bool
    status: int


class Record(msgspec.Struct):
    """The state of one process that must survive a crash.

    `freezer`, `deputy`: the serialized Freezer and Deputy.  `members`: the descendants that are away too, PID -> start
    time in ticks.  `waits`: the timed system calls that the freeze interrupted in the originals.
    """

    pid: int
    start_ticks: int
    boot_id: str
    migration_id: str
    epoch: int
    state: State
    home: int
    node: int
    address: str
    uid: int
    command: str
    freezer: dict[str, Any] | None = None
    hollow: dict[str, Any] | None = None
    """`deputy`, under the key that the releases store."""
    members: dict[int, int] = {}
    waits: list[Wait] = []
    moves: int = 0
    ending: Ending | None = None
    version: int = VERSION

    @property
    def deputy(self) -> dict[str, Any] | None:
        return self.hollow

    @deputy.setter
    def deputy(self, serialized: dict[str, Any] | None) -> None:
        self.hollow = serialized

    def advance(self, wanted: State) -> None:
        """Take one step of the commit protocol.  Nothing else changes `state`.  Raises IllegalStep."""
        self.state = advance(self.state, wanted)


class JobJournal(Protocol):
    """Where a shim records the steps of a job."""

    directory: Path

    def write(self, record: Record, *, sync: bool = True) -> None:
        """Store `record`.  Raises OSError if the caller must not act on it.

        Without `sync`, readers see the record at once, but a power failure may bring back the previous one.
        """

    def remove(self, pid: int) -> None:
        """Delete the record of `pid`, if there is one.  Raises OSError."""


class Journal(JobJournal):
    """Durable records under one directory, named by PID."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory

    def write(self, record: Record, *, sync: bool = True) -> None:
        self.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        replace_file(self.directory / f"{record.pid}{_SUFFIX}", msgspec.json.encode(record), 0o600, sync=sync)

    def remove(self, pid: int) -> None:
        if self.unlink(pid):
            sync_path(self.directory)

    def unlink(self, pid: int) -> bool:
        """Like `remove`, without a sync.  Returns whether there was a record."""
        try:
            (self.directory / f"{pid}{_SUFFIX}").unlink()
        except FileNotFoundError, NotADirectoryError:
            return False
        return True

    def read(self, pid: int) -> Record | None:
        """The record of `pid`, or None when there is none or it is unreadable."""
        try:
            return self._read(pid)
        except UnreadableRecord:
            return None

    def records(self) -> list[Record]:
        """Every readable record, by PID."""
        return self.scan()[0]

    def scan(self) -> tuple[list[Record], dict[int, str]]:
        """Read every file once.  Returns the readable records sorted by PID, and PID -> error for the others."""
        records, unreadable = [], {}
        for pid in self._pids():
            try:
                if (record := self._read(pid)) is not None:
                    records.append(record)
            except UnreadableRecord as error:
                unreadable[pid] = str(error)
        return records, unreadable

    def _read(self, pid: int) -> Record | None:
        return read_record(self.directory / f"{pid}{_SUFFIX}", Record, VERSION)

    def _pids(self) -> list[int]:
        if not self.directory.is_dir():
            return []
        return sorted(int(path.stem) for path in self.directory.glob(f"*{_SUFFIX}") if path.stem.isdigit())
