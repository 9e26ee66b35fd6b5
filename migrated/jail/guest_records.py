"""Processes away and guests as the daemon and its clients see them; guests are read from the run directory."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path
from typing import Any

import msgspec

from migrated.core.compatibility import FIRST_PROTOCOL
from migrated.core.hints import Hints
from migrated.core.lease import GRACE_S, LEASE_S
from migrated.linux.records import UnreadableRecord, read_record
from migrated.probe.status import ProcessVanished, read_facts
from omprotocol.certificates import Identity

GUEST_FILE_VERSION = 1


class Away(msgspec.Struct, frozen=True):
    """A process whose home is here; `node` is where its body runs, 0 while that is not decided.

    `members`: the descendants that moved with it, PID -> start time in ticks; some may have ended.
    """

    pid: int
    start_ticks: int
    node: int
    uid: int
    moves: int
    members: dict[int, int] = {}

    def living(self) -> tuple[int, ...]:
        """The members that have not ended."""
        return tuple(pid for pid, born in self.members.items() if _is_alive(pid, born))


class Guest(msgspec.Struct, frozen=True):
    """A process whose home is another node; `pid` is its PID at home, `host_pid` that on this machine (0 unknown)."""

    migration_id: str
    pid: int
    home: int
    uid: int
    command: str
    shim_pid: int
    host_pid: int = 0
    came_from: int = 0
    hints: Hints = Hints()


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


def members_told(told: dict[str, Any]) -> dict[int, int]:
    """The members as a shim tells them; JSON has made their PIDs words."""
    return {int(pid): int(born) for pid, born in told["members"].items()}


def _is_alive(pid: int, start_ticks: int) -> bool:
    try:
        return read_facts(pid).start_ticks == start_ticks
    except ProcessVanished:
        return False


def read_guests(run_dir: Path) -> list[Guest]:
    """Every guest whose shim is alive, by home and PID.  Unreadable entries are not guests."""
    return [guest for guest in known_guests(run_dir) if (run_dir / "guests" / guest.migration_id / "ran").exists()]


def known_guests(run_dir: Path) -> list[Guest]:
    """The same with those that are still arriving."""
    found = []
    try:
        names = os.listdir(run_dir / "guests")
    except FileNotFoundError:
        return []
    for name in names:
        with contextlib.suppress(UnreadableRecord):  # `leftovers` reports it
            if (guest := read_guest(run_dir / "guests" / name)) is not None:
                found.append(guest)
    return sorted(found, key=lambda guest: (guest.home, guest.pid))


def read_guest(directory: Path) -> Guest | None:
    """The guest of that directory; None when it has no record, or its shim has ended.  Raises UnreadableRecord."""
    entry = read_record(directory / "guest.json", _GuestFile, GUEST_FILE_VERSION)
    if entry is None or not _is_alive(entry.shim_pid, entry.shim_start_ticks):
        return None
    return Guest(
        migration_id=directory.name,
        pid=entry.pid,
        home=entry.home,
        uid=entry.uid,
        command=entry.command,
        shim_pid=entry.shim_pid,
        host_pid=entry.host_pid,
        came_from=entry.came_from,
        hints=entry.hints,
    )


def write_guest(directory: Path, spec: GuestSpec, shim_pid: int, host_pid: int) -> None:
    """Make a guest known (atomically)."""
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
    )
    draft = directory / ".guest.json"
    draft.write_bytes(msgspec.json.encode(entry))
    draft.rename(directory / "guest.json")


class GuestSpec(msgspec.Struct):
    """What the daemon of the guest's node tells a new guest shim."""

    migration_id: str
    token: str
    home: int
    node: int
    address: str
    root: str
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
    """Where the daemon of its home is asked."""
    protocol: int = FIRST_PROTOCOL
    hints: Hints = Hints()
    silence_s: float = LEASE_S + GRACE_S
    """How long home may owe the guest an answer about its files without a sign of life: lease and grace time."""
    streamed: bool = False
    """Whether its memory comes by `memory_stream`, not as images."""
