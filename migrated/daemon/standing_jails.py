"""The daemon as a host of placed processes: starts standing shims, admits their jobs, and cleans up after them.

A standing shim starts jobs without the daemon, but only while the daemon holds the lock on its gate file.  So a node
without a daemon takes no jobs, as it takes no other guests.

The gates are polled every 0.2 s, and up to five times less often under a quota of half a processor or less.
"""

import asyncio
import contextlib
import fcntl
import json
import logging
import os
import shutil
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from migrated.core.same_people import is_same_person
from migrated.daemon.admission import obstacle_to_offer, private_uid_for
from migrated.daemon.cleanup import end_cgroups
from migrated.daemon.daemon_interface import LocalNode
from migrated.daemon.guest_uids import NoUidForGuest
from migrated.jail.placed_processes import PlacedGuest, jobs_of_jail
from migrated.linux.records import UnreadableRecord
from migrated.linux.spawn import Shims
from migrated.wire.placed_records import GATE, STANDING, JailUsage, ShimRecord, listed_jobs, read_shim, read_usage
from migrated.wire.standing_offer import StandingOffer, StandingSpec
from omprotocol.errors import MosixError
from omprotocol.rhythm import PACE, next_beat

_log = logging.getLogger(__name__)
MAX_STANDING_JAILS = 64
_GATES_S = 0.2
_USAGE_KEPT_S = 3.0
"""How long the directory of a jail outlasts its shim, so that accounting sees its last usage."""


class JailAccount(NamedTuple):
    """What the jobs of one standing jail have used.  `running`: the PIDs of those that `usage` does not include."""

    migration_id: str
    uid: int
    home: int
    usage: JailUsage
    running: list[int]


class StandingJails:
    """This node's standing jails.

    `veto` returns why the node refuses an offer, or None.  `room` returns how many jobs it may have in all jails.
    """

    def __init__(
        self,
        node: LocalNode,
        shims: Shims,
        veto: Callable[[dict[str, Any]], str | None],
        room: Callable[[], int],
        ports: tuple[int, int],
    ) -> None:
        self._node = node
        self._shims = shims
        self._veto = veto
        self._room = room
        self._ports = ports
        self._jails: dict[Path, ShimRecord] = {}
        self._starting = 0
        self._gates: dict[Path, int] = {}
        self._has_jails = asyncio.Event()
        self._background: asyncio.TaskGroup | None = None

    async def run(self) -> None:
        """Take over the jails of an earlier daemon, then keep the gates up to date until cancelled."""
        try:
            async with asyncio.TaskGroup() as self._background:
                for directory in (self._node.paths.run_dir / STANDING).glob("*/"):
                    self._adopt(directory)
                while True:
                    self._has_jails.clear()
                    while self._jails:
                        self._update_gates()
                        await next_beat(PACE.of(_GATES_S))
                    await self._has_jails.wait()
        finally:
            self._background = None
            for directory in list(self._gates):
                self._close_gate(directory)

    def guests(self) -> list[PlacedGuest]:
        """Return the jobs.  Updates the gates first, so that after a block no job arrives that is not in the list."""
        self._update_gates()
        return [job for jail in self._jails.items() for job in jobs_of_jail(*jail)]

    def accounts(self) -> list[JailAccount]:
        """Return the usage of every jail, including those that have just gone."""
        found = []
        for directory in (self._node.paths.run_dir / STANDING).glob("*/"):
            with contextlib.suppress(UnreadableRecord):  # `_adopt` has reported it
                if (shim := read_shim(directory)) is not None:
                    usage = read_usage(directory)  # before the jobs, so that none is counted twice
                    running = [job[1] for job in listed_jobs(directory)] if directory in self._jails else []
                    found.append(JailAccount(directory.name, shim.owner.uid, shim.home, usage, running))
        return found

    async def accept(self, home: int, fields: dict[str, Any], home_address: str) -> dict[str, Any]:
        """Start a standing shim for the StandingOffer of node `home`, and return its ports.  Raises MosixError."""
        node = self._node
        try:
            why = obstacle_to_offer(fields, home, node.number, node.profile)
            private_uid = 0 if why else await private_uid_for(fields, node.number, node.same_people)
        except NoUidForGuest as refused:
            why = str(refused)
        if why:
            raise MosixError("incompatible", f"Node {node.number} cannot start programs of node {home}: {why}.", 255)
        offer = _valid_offer(fields, is_own=home == node.number)
        if (refusal := self._veto({"uid": offer.owner.uid})) is not None:
            raise MosixError("blocked", refusal, 255)
        directory = node.paths.run_dir / STANDING / offer.migration_id
        if directory.exists():
            raise MosixError("bad-request", "The offer is not valid: its id is in use.", 255)
        if len(self._jails) + self._starting >= MAX_STANDING_JAILS:
            text = f"Node {node.number} has {MAX_STANDING_JAILS} standing jails and builds no more."
            raise MosixError("full", text, 255)
        spec = StandingSpec(
            migration_id=offer.migration_id,
            token=offer.token,
            protocol=offer.protocol,
            owner=offer.owner,
            users=tuple(offer.users),
            silence_s=offer.silence_s,
            home=home,
            home_address=home_address,
            home_port=node.peer_port,
            node=node.number,
            home_id=node.id_of(home),
            private_uid=private_uid,
            address=node.listen_address,
            ports=self._ports,
            run_dir=str(node.paths.run_dir),
            state_dir=str(node.paths.state_dir),
            identity=node.identity,
        )
        self._starting += 1
        try:
            line = await self._shims.start("standing", msgspec.json.encode(spec), lambda: self._ended(directory))
        finally:
            self._starting -= 1
        if (shim := read_shim(directory)) is not None and shim.is_alive:
            self._add(directory, shim)
        return dict(json.loads(line), time_s=time.time())

    def _adopt(self, directory: Path) -> None:
        try:
            shim = read_shim(directory)
        except UnreadableRecord as error:
            advice = "its jobs run on but are not listed here; `mosctl bring` on their home node takes them home"
            _log.error("standing.record_unreadable", extra={"why": str(error), "advice": advice})
            return
        if shim is None:
            return  # its shim is starting.  It gets no gate, and exits when it is idle
        if shim.is_alive:
            self._add(directory, shim)
            self._shims.watch(shim.shim_pid, lambda: self._ended(directory))
        else:
            self._ended(directory)

    def _add(self, directory: Path, shim: ShimRecord) -> None:
        self._jails[directory] = shim
        self._has_jails.set()
        self._update_gates()

    def _ended(self, directory: Path) -> None:
        self._jails.pop(directory, None)
        self._close_gate(directory)
        if self._background is not None:
            self._background.create_task(_clean_up(directory), name=f"end of standing jail {directory.name}")

    def _update_gates(self) -> None:
        has_room = bool(self._jails) and sum(len(listed_jobs(directory)) for directory in self._jails) < self._room()
        for directory, shim in self._jails.items():
            is_declared = is_same_person(self._node.same_people, shim.account, shim.account)
            is_exposed = not (shim.has_private_uid or is_declared or shim.owner.uid == 0)
            if not has_room or is_exposed or self._veto({"uid": shim.owner.uid}) is not None:
                self._close_gate(directory)
            elif directory not in self._gates:
                with contextlib.suppress(OSError):  # the gate stays closed, and the next update tries again
                    self._gates[directory] = _locked_file(directory / GATE)

    def _close_gate(self, directory: Path) -> None:
        if (gate := self._gates.pop(directory, None)) is not None:
            fcntl.flock(gate, fcntl.LOCK_UN)  # a child that is being started may have a copy of the descriptor
            os.close(gate)


def _valid_offer(fields: dict[str, Any], *, is_own: bool) -> StandingOffer:
    try:
        offer = msgspec.convert(fields, StandingOffer)
    except msgspec.ValidationError as error:
        raise MosixError("bad-request", f"The offer is not valid: {error}.", 255) from None
    if is_own or not offer.migration_id.isalnum() or [uid for uid, _ in offer.users] != [offer.owner.uid]:
        raise MosixError("bad-request", "The offer is not valid.", 255)
    return offer


def _locked_file(path: Path) -> int:
    """Open and lock `path`.  Raises OSError, also during the moment for which the shim tests the lock."""
    descriptor = os.open(path, os.O_RDONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        os.close(descriptor)
        raise
    return descriptor


async def _clean_up(directory: Path) -> None:
    await asyncio.to_thread(end_cgroups, directory.name)
    await asyncio.sleep(_USAGE_KEPT_S)
    await asyncio.to_thread(shutil.rmtree, directory, ignore_errors=True)
