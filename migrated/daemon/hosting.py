"""The daemon as a host: accepts offers, starts guest shims, and cleans up after them."""

import asyncio
import contextlib
import functools
import json
import logging
import os
import signal
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec

from migrated.daemon.admission import admit
from migrated.daemon.cleanup import forget_guest, guest_names, remove_old_outcomes, sweep_guests
from migrated.daemon.daemon_interface import LocalNode
from migrated.guest.main import NEVER_RAN, RAN
from migrated.home.outcome_query import CopyOutcome
from migrated.jail.guest_records import GuestRecord, GuestSpec, known_guests, read_guest, read_guests
from migrated.linux.records import UnreadableRecord
from migrated.linux.spawn import Shims
from migrated.probe.progress import STALL_S
from migrated.probe.status import state_of
from migrated.wire.fault_points import fault_point
from migrated.wire.placed_records import STANDING
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
GUEST_PORTS = (4661, 5427)
"""The range of TCP ports for guests, three per guest.  It lies between openMosix's ports 4660 and 5428."""
MAX_GUESTS = 250
"""The most guests that a node runs at once; further offers are refused."""
_STARTING_S = scaled(60.0)
_PRUNING_S = 60.0


class Hosting:
    """This node's guests.  `veto` returns why the node refuses an offer, or None."""

    def __init__(
        self, node: LocalNode, shims: Shims, veto: Callable[[dict[str, Any]], str | None], ports: tuple[int, int]
    ) -> None:
        self._node = node
        self._shims = shims
        self._veto = veto
        self._ports = ports
        self._next_pruning_s = 0.0
        self._background: asyncio.TaskGroup | None = None

    async def run(self) -> None:
        """Take over the guests of an earlier daemon, then run background tasks until cancelled."""
        try:
            async with asyncio.TaskGroup() as group:
                self._background = group
                await self._sweep_guests()
                await asyncio.Event().wait()
        finally:
            self._background = None

    def guests(self) -> list[GuestRecord]:
        """Return the guests that run on this node."""
        return read_guests(self._node.paths.run_dir)

    async def accept(self, home: int, offer: dict[str, Any], home_address: str, guests: int) -> dict[str, Any]:
        """Start a guest shim for the process that node `home` offers, and return its ports.

        `guests`: how many this node has, placed ones included.  Raises MosixError.
        """
        refusal = None if home == self._node.number else self._veto(offer)  # a process may always come home
        if refusal is not None:
            raise MosixError("blocked", refusal, 255)
        if guests >= MAX_GUESTS:
            raise MosixError("full", f"Node {self._node.number} has {MAX_GUESTS} guests and takes no more.", 255)
        private_uid = await admit(offer, home, self._node.number, self._node.profile, self._node.same_people)
        paths = self._node.paths
        own = {
            "home": home,
            "home_address": home_address,
            "home_port": self._node.peer_port,
            "node": self._node.number,
            "home_id": self._node.id_of(home),
            "address": self._node.listen_address,
            "ports": self._ports,
            "private_uid": private_uid,
            "may_merge_pages": self._node.may_merge_pages,
            "run_dir": str(paths.run_dir),
            "state_dir": str(paths.state_dir),
            "identity": msgspec.to_builtins(self._node.identity),
        }
        try:
            spec = msgspec.convert({**offer, **own}, GuestSpec)
        except msgspec.ValidationError as error:
            raise MosixError("bad-request", f"The offer is not one: {error}.", 255) from None
        if not spec.migration_id.isalnum() or (home != own["node"] and spec.uid not in dict(spec.users)):
            raise MosixError("bad-request", "The offer is not one.", 255)
        directory = paths.run_dir / "guests" / spec.migration_id
        await fault_point(paths.run_dir, "guest-offered")
        line = await self._shims.start("guest", msgspec.json.encode(spec), lambda: self._guest_ended(directory))
        if self._background is not None:
            self._background.create_task(_end_if_stopped(directory), name=f"arrival of {directory.name}")
        ports: dict[str, Any] = json.loads(line)
        return ports | {"protocol": spec.protocol, "time_s": time.time()}

    def outcome(self, migration_id: str) -> str:
        """Return the outcome of a migration or a standing jail here.  "running" and "pending" are not final."""
        if not migration_id.isalnum():
            return RAN
        directory = self._node.paths.run_dir / "guests" / migration_id
        with contextlib.suppress(OSError):
            return directory.with_suffix(".fate").read_text()
        if (directory / "ran").exists() or (self._node.paths.run_dir / STANDING / migration_id).exists():
            return CopyOutcome.RUNNING
        return CopyOutcome.PENDING if directory.exists() else NEVER_RAN

    def _guest_ended(self, directory: Path) -> None:
        if self._background is not None:
            ending = asyncio.to_thread(forget_guest, directory)
            self._background.create_task(ending, name=f"end of guest {directory.name}")
            if time.monotonic() >= self._next_pruning_s:
                self._next_pruning_s = time.monotonic() + _PRUNING_S
                pruning = asyncio.to_thread(remove_old_outcomes, self._node.paths.run_dir)
                self._background.create_task(pruning, name="old outcomes")

    async def _sweep_guests(self) -> None:
        """Watch the running guest shims, and remove what dead ones left behind."""
        run_dir = self._node.paths.run_dir
        present = guest_names(run_dir)
        for guest in known_guests(run_dir):
            self._shims.watch(
                guest.shim_pid, functools.partial(self._guest_ended, run_dir / "guests" / guest.migration_id)
            )
        await asyncio.to_thread(sweep_guests, run_dir, present)
        await asyncio.sleep(_STARTING_S)
        await asyncio.to_thread(sweep_guests, run_dir, present, unborn=True)


async def _end_if_stopped(directory: Path) -> None:
    """Kill a shim that stays stopped before its guest has run.  Home has given it up, and it cannot clean up."""
    stopped_s = 0.0
    while True:
        await asyncio.sleep(look_s := STALL_S / 4)
        try:
            if (directory / "ran").exists() or (guest := read_guest(directory)) is None:
                return
            stopped_s = stopped_s + look_s if state_of(guest.shim_pid) in "Tt" else 0.0
            if stopped_s > STALL_S:
                _log.warning("guest.shim_stuck", extra={"migration": directory.name})
                os.kill(guest.shim_pid, signal.SIGKILL)
        except UnreadableRecord, ProcessLookupError:
            return
