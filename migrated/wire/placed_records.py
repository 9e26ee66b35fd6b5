"""The directories in which placers and standing shims list their jobs, so that no daemon takes part in a start.

    placers/NAME/     shim.json   control   jobs/PID.START_TICKS.NODE
    standing/ID/      shim.json   open      jobs/PID.HOST_PID           usage

A job is an empty file, so one system call lists all.  A directory counts only while the shim in its record lives.
"""

import contextlib
import fcntl
import os
import shutil
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from migrated.catch.description import JobOwner
from migrated.core.errors import ProcessGone
from migrated.linux.records import UnreadableRecord, read_record
from migrated.probe.status import stat_fields
from omprotocol.atomic_file import replace_file

PLACERS: Final = "placers"
STANDING: Final = "standing"
GATE: Final = "open"
"""The daemon holds a lock on this file while the jail may start jobs."""
_RECORD: Final = "shim.json"
_VERSION: Final = 1
_USAGE: Final = struct.Struct("<Qd")


class ShimRecord(msgspec.Struct, frozen=True):
    """The shim that a directory belongs to.  `home` is the node whose jobs it serves.

    `has_private_uid`: its jobs have one on this host.  `account`: the name of their user at home.
    """

    owner: JobOwner
    home: int
    shim_pid: int
    shim_start_ticks: int
    version: int = _VERSION
    home_id: str = ""
    has_private_uid: bool = False
    account: str = ""

    @property
    def is_alive(self) -> bool:
        """Whether that shim still runs."""
        try:
            fields = stat_fields(self.shim_pid)
        except ProcessGone, OSError:
            return False
        return fields.state not in "ZX" and fields.start_ticks == self.shim_start_ticks


class JailUsage(NamedTuple):
    """The jobs that have ended in a standing jail or have left it, and their CPU time there."""

    jobs: int = 0
    cpu_s: float = 0.0


class _JobList:
    def __init__(
        self,
        directory: Path,
        owner: JobOwner,
        home: int,
        home_id: str = "",
        *,
        has_private_uid: bool = False,
        account: str = "",
    ) -> None:
        self.directory = directory
        self._names: dict[int, str] = {}
        shutil.rmtree(directory / "jobs", ignore_errors=True)  # of a shim that was killed
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        (directory / "jobs").mkdir()
        start_ticks = stat_fields(os.getpid()).start_ticks
        record = ShimRecord(owner, home, os.getpid(), start_ticks, _VERSION, home_id, has_private_uid, account)
        replace_file(directory / _RECORD, msgspec.json.encode(record), 0o600, sync=False)

    def _add(self, pid: int, *numbers: int) -> None:
        self._remove(pid)
        name = f"{self.directory}/jobs/{'.'.join(map(str, (pid, *numbers)))}"
        os.mknod(name)
        self._names[pid] = name

    def _remove(self, pid: int) -> bool:
        if (name := self._names.pop(pid, None)) is not None:
            with contextlib.suppress(FileNotFoundError):
                os.unlink(name)
        return name is not None


class PlacerRecords(_JobList):
    """A placer's directory.  The methods raise OSError."""

    def __init__(self, run_dir: Path, owner: JobOwner, home: int, number: int = 0) -> None:
        super().__init__(placer_directory(run_dir, owner, number), owner, home)

    def add(self, pid: int, start_ticks: int, node: int) -> None:
        """List a job, before its commit."""
        self._add(pid, start_ticks, node)

    def remove(self, pid: int) -> None:
        """The job has ended or runs at home.  Does nothing if it is not listed."""
        self._remove(pid)

    def close(self) -> None:
        """Make way for a new placer.  Call it when the sockets are closed and no job is left."""
        shutil.rmtree(self.directory, ignore_errors=True)


class StandingRecords(_JobList):
    """A standing shim's directory, in which it may keep other files.  The daemon removes it.  Raises OSError."""

    def __init__(
        self,
        run_dir: Path,
        migration_id: str,
        owner: JobOwner,
        home: int,
        home_id: str = "",
        *,
        has_private_uid: bool = False,
        account: str = "",
    ) -> None:
        super().__init__(
            run_dir / STANDING / migration_id, owner, home, home_id, has_private_uid=has_private_uid, account=account
        )
        self._gate = f"{self.directory}/{GATE}"
        self._usage = JailUsage()
        self._usage_fd = os.open(self.directory / "usage", os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)

    def is_open(self) -> bool:
        """Whether this node takes a job now: it has a daemon, and is neither blocked, lent nor full."""
        try:
            gate = os.open(self._gate, os.O_RDONLY | os.O_CLOEXEC)
        except FileNotFoundError:
            return False
        try:
            fcntl.flock(gate, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
        finally:
            os.close(gate)
        return False

    def add(self, pid: int, host_pid: int) -> bool:
        """List a job before it is reported ready, by its PIDs at home and here.  False if it may not start."""
        self._add(pid, host_pid)  # first, so that whoever has closed the gate sees every job that passed it
        if not (is_open := self.is_open()):
            self._remove(pid)
        return is_open

    def remove(self, pid: int, cpu_s: float | None = None) -> None:
        """The job is gone from here.  `cpu_s`: what it and its children have used here; None if it never ran."""
        if self._remove(pid) and cpu_s is not None:
            self._usage = JailUsage(self._usage.jobs + 1, self._usage.cpu_s + cpu_s)
            os.pwrite(self._usage_fd, _USAGE.pack(*self._usage), 0)


def placer_directory(run_dir: Path, owner: JobOwner, number: int = 0) -> Path:
    """The directory of a placer of `owner`."""
    return run_dir / PLACERS / owner.placer_name(number)


def read_shim(directory: Path) -> ShimRecord | None:
    """The record in `directory`, or None if there is none.  Raises UnreadableRecord."""
    return read_record(directory / _RECORD, ShimRecord, _VERSION)


def living_shims(parent: Path) -> Iterator[tuple[Path, ShimRecord]]:
    """The directories in `parent` whose shim lives.  One with an unreadable record is skipped."""
    for name in _names_in(parent):
        with contextlib.suppress(UnreadableRecord):  # the daemon reports it when it starts
            if (record := read_shim(parent / name)) is not None and record.is_alive:
                yield parent / name, record


def listed_jobs(directory: Path) -> list[list[int]]:
    """The numbers in the name of each job's file.  A later release may append more."""
    return [[int(part) for part in name.split(".")] for name in _names_in(directory / "jobs")]


def read_usage(directory: Path) -> JailUsage:
    """The usage of the standing jail in `directory`; zero if there is none."""
    try:
        return JailUsage(*_USAGE.unpack_from((directory / "usage").read_bytes()))
    except OSError, struct.error:
        return JailUsage()


def _names_in(directory: Path) -> list[str]:
    try:
        return os.listdir(directory)
    except FileNotFoundError:
        return []
