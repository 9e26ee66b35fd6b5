"""What a resource kind may use of the home shim."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol

from migrated.deputy.create import Deputy
from migrated.linux.credentials import Credentials
from migrated.linux.fork_child import Child
from migrated.probe.tree import Survey
from migrated.relay.home_table import HomeRelays
from migrated.wire.link import Link
from migrated.wire.recall_messages import RecallWanted


@dataclass(eq=False)
class Session:
    """Home's connection with one guest shim.

    `is_local`: the guest shim runs on the home node.  A local guest uses home's files directly, and has no file server.
    """

    node: int
    link: Link
    is_local: bool
    has_file_server: bool
    file_server: Child | None = field(default=None, init=False)


class Home(Protocol):
    """What a kind may use of the home shim."""

    @property
    def pid(self) -> int:
        """The root of the tree."""

    @property
    def pids(self) -> list[int]:
        """The root and the descendants that left with it, zombies included."""

    @property
    def tree(self) -> Survey:
        """The tree as it left home, without the descendants that have ended since."""

    @property
    def user(self) -> Credentials:
        """The rights with which home acts for the tree."""

    @property
    def deputies(self) -> dict[int, Deputy]:
        """The deputies by PID, the root's first; empty until the first move is complete."""

    @property
    def session(self) -> Session | None:
        """Where the body runs; None until the first move is complete."""

    @property
    def is_away(self) -> bool:
        """Whether the body runs, and no move is in progress."""

    @property
    def is_recalled(self) -> bool:
        """Whether the move in progress is a recall."""

    @property
    def relays(self) -> HomeRelays:
        """The descriptors that stay at home and are relayed."""

    @property
    def run_dir(self) -> Path:
        """The daemon's run directory."""

    @property
    def work_dir(self) -> Path:
        """This shim's directory, on a tmpfs."""

    @property
    def remote_pids(self) -> range:
        """The PIDs that children forked on a host get."""

    @property
    def carries_cpu_time(self) -> bool:
        """The setting `carry_cpu_time`."""

    @property
    def recall_needed(self) -> asyncio.Event:
        """Set it to have the process brought home, for input that cannot reach its host."""

    @property
    def recalls(self) -> asyncio.Queue[tuple[Link, RecallWanted, float]]:
        """Requests for a recall that is retried, each with the link of the session that it concerns, and the time."""

    def local_pids(self) -> list[int]:
        """The processes of a local guest, by their PIDs on this machine."""

    def is_in_foreground(self) -> bool:
        """Whether the tree's process group is in the foreground of its controlling terminal."""

    def own_pids(self) -> set[int]:
        """The processes that, with their descendants, act for the tree at home: its deputies and shims."""

    def mark_effect(self) -> None:
        """Record that the body has had an effect at home.  Call it before a change not requested over the link."""

    def defer(self, job: Callable[[], Awaitable[None]]) -> None:
        """Run `job` in sequence with the body's stops and its exit.  If a move interrupts it, it is run again."""

    def close_in_deputies(self, numbers: Mapping[int, list[int]]) -> None:
        """Close these descriptors, given by PID, in the deputies."""
