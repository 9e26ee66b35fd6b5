"""The daemon's records of migrated processes: those of this node that are away, and its guests.

Each guest's record is a file in the run directory, written by its shim.
"""

import contextlib
import os
from pathlib import Path

import msgspec

from migrated.core.compatibility import PROTOCOL
from migrated.core.errors import ProcessGone
from migrated.core.hints import Hints
from migrated.core.lease import GRACE_S, LEASE_S
from migrated.linux import guest_cgroup
from migrated.linux.records import UnreadableRecord, read_record
from migrated.probe.status import descendants, read_facts
from omprotocol.atomic_file import replace_file
from omprotocol.certificates import Identity

GUEST_FILE_VERSION = 1


class Away(msgspec.Struct, frozen=True):
    """A migrated process whose home is this node.

    `node` is where its body runs, or 0 while that is undecided.  `members` maps the PID of each descendant that moved
    with it to its start time in ticks; some of them may have exited.
    """

    pid: int
    start_ticks: int
    node: int
    uid: int
    moves: int
    members: dict[int, int] = {}

    def living(self) -> tuple[int, ...]:
        """Return the PIDs in `members` that are still alive."""
        return tuple(pid for pid, start_ticks in self.members.items() if _is_alive(pid, start_ticks))


class GuestRecord(msgspec.Struct, frozen=True):
    """A process from another node that runs here.  `pid` is its PID at home, `host_pid` its PID here (0: unknown)."""

    migration_id: str
    pid: int
    home: int
    uid: int
    command: str
    shim_pid: int
    host_pid: int = 0
    came_from: int = 0
    hints: Hints = Hints()
    home_id: str = ""
    user: str = ""
    """The name that `uid` has at home, if it has one."""

    def pids(self) -> list[int]:
        """Its processes by their PIDs here, orphans included.  The root may have ended."""
        try:
            return [pid for pid in descendants(self.shim_pid) if guest_cgroup.is_member(pid, self.migration_id)]
        except ProcessGone:
            return []


class _GuestFile(msgspec.Struct):
    pid: int
    home: int
    uid: int
    command: str
    shim_pid: int
    shim_start_ticks: int
    host_pid: int = 0
    came_from: int = 0
    hints: Hints = Hints()
    version: int = GUEST_FILE_VERSION
    home_id: str = ""
    user: str = ""


def _is_alive(pid: int, start_ticks: int) -> bool:
    try:
        return read_facts(pid).start_ticks == start_ticks
    except ProcessGone:
        return False


def read_guests(run_dir: Path) -> list[GuestRecord]:
    """Return the guests that have started to run and whose shim is alive, sorted by home and PID.

    Unreadable records are skipped.
    """
    return [guest for guest in known_guests(run_dir) if (run_dir / "guests" / guest.migration_id / "ran").exists()]


def known_guests(run_dir: Path) -> list[GuestRecord]:
    """Like `read_guests`, but include guests that are still arriving."""
    found = []
    try:
        # Each guest of the last hour has left an outcome file, and there may be thousands.
        names = [name for name in os.listdir(run_dir / "guests") if not name.endswith(".fate")]
    except FileNotFoundError:
        return []
    for name in names:
        with contextlib.suppress(UnreadableRecord):  # daemon/cleanup.py reports it
            if (guest := read_guest(run_dir / "guests" / name)) is not None:
                found.append(guest)
    return sorted(found, key=lambda guest: (guest.home, guest.pid))


def read_guest(directory: Path) -> GuestRecord | None:
    """Read the guest record in `directory`; None if there is none or its shim has exited.  Raises UnreadableRecord."""
    entry = read_record(directory / "guest.json", _GuestFile, GUEST_FILE_VERSION)
    if entry is None or not _is_alive(entry.shim_pid, entry.shim_start_ticks):
        return None
    return GuestRecord(
        migration_id=directory.name,
        pid=entry.pid,
        home=entry.home,
        uid=entry.uid,
        command=entry.command,
        shim_pid=entry.shim_pid,
        host_pid=entry.host_pid,
        came_from=entry.came_from,
        hints=entry.hints,
        home_id=entry.home_id,
        user=entry.user,
    )


def write_guest(directory: Path, spec: GuestSpec, shim_pid: int, host_pid: int) -> None:
    """Write a guest's record atomically."""
    entry = _GuestFile(
        pid=spec.pid,
        home=spec.home,
        uid=spec.uid,
        command=spec.command,
        shim_pid=shim_pid,
        shim_start_ticks=read_facts(shim_pid).start_ticks,
        host_pid=host_pid,
        came_from=spec.pages_from,
        hints=spec.hints,
        home_id=spec.home_id,
        user=spec.user,
    )
    replace_file(directory / "guest.json", msgspec.json.encode(entry), 0o600, sync=False)


class GuestSpec(msgspec.Struct):
    """The parameters that the host's daemon passes to a new guest shim."""

    migration_id: str
    token: str
    home: int
    node: int
    address: str
    pages_from: int
    ports: tuple[int, int]
    uid: int
    pid: int
    command: str
    run_dir: str
    state_dir: str
    identity: Identity
    home_address: str = ""
    home_port: int = 0
    """The port of the home node's daemon."""
    protocol: int = PROTOCOL
    hints: Hints = Hints()
    silence_s: float = LEASE_S + GRACE_S
    """How long a file request may wait while home shows no sign of life: the lease plus the grace time."""
    streamed: bool = False
    """Whether the memory arrives by the page stream (memory/stream.py) instead of as images."""
    may_precopy: bool = False
    """Whether rounds of pre-copy may arrive before home connects."""
    home_id: str = ""
    """Home's node ID, if it has one."""
    users: tuple[tuple[int, str], ...] = ()
    """The uids of the process, each with its name at home."""
    private_uid: int = 0
    """See linux/private_uid.py.  0 if the guest keeps its uid."""
    may_merge_pages: bool = False
    """This node's setting `merge_pages`."""

    @property
    def user(self) -> str:
        """The name that `uid` has at home, if it has one."""
        return dict(self.users).get(self.uid, "")
