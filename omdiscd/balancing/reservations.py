"""Enters into a node's `MemoryAccount` the jobs that come without a lease.

Those are the jobs that a user or a recall moves, and placed jobs.  No daemon takes part in a placed start, so a home
tells each host afterwards what its jobs there may grow to.  The host then offers that memory to no other home.
"""

import asyncio
import contextlib
import logging
import os
import time
from collections import Counter
from collections.abc import Callable
from typing import Any, Final

from balancer.node import BalancerCore
from balancer.starts.memory_needs import UNKNOWN_BYTES
from migrated.memory.free_memory import reserve_bytes
from migrated.probe.tree_memory import used_bytes
from omdiscd.admin.verbs import whole
from omdiscd.balancing.capacity import Capacity
from omdiscd.cluster.node import ThisNode
from omdiscd.io.peer_server import PeerCaller, PeerRegistry
from omdiscd.migration.service import Migration
from omprotocol.errors import MosixError
from omprotocol.rhythm import PACE, next_beat
from omprotocol.timeouts import scaled

log = logging.getLogger(__name__)
VERB: Final = "memory-reserve"
ARRIVING_S: Final = 10.0
"""For how long the memory of an arriving job may not show as used."""
_EVERY_S, _VALID_S, _ANSWER_S = 1.0, 8.0, scaled(1.0)
_TOLD_SHARE: Final = 0.1
"""Of a host's memory.  Less is not worth a request."""


class Reservations:
    """Both ends of VERB, and the check of an arriving job."""

    def __init__(self, core: BalancerCore, capacity: Capacity, node: ThisNode, migration: Migration) -> None:
        self._core = core
        self._capacity = capacity
        self._node = node
        self._migration = migration
        self._told: set[int] = set()
        self._has_placed = asyncio.Event()
        self.need_bytes: Callable[[str], int] = lambda _path: UNKNOWN_BYTES
        """What a run of the program with this path may grow to."""

    def register(self, peer_verbs: PeerRegistry) -> None:
        """Add the verb."""
        peer_verbs.add(VERB, self._reserve_for_placed)

    def admit(self, home: int, pid: int, size_bytes: int, lease: tuple[int, int]) -> float | None:
        """Reserve memory for a job that is about to arrive.  If it does not fit, return what can be spared instead.

        `lease`: the asker and the id of the lease that it may have.  Raises MosixError above the owner's limits.
        """
        account, leased = self._core.memory, self._core.leases.bytes_of(*lease)
        if home != self._core.node and not leased and (why := self._core.refusal_of_size(size_bytes)):
            refused = f"it has {size_bytes >> 20} MB, and node {self._core.node} refuses it, since {why}"
            raise MosixError("full", f"Process {pid} stays where it is: {refused}.", 255)
        self._measure()
        self.arrived(home, pid)  # an earlier attempt
        free = account.free() if home == self._core.node else account.free_for_guests() - reserve_bytes(account.total)
        spare = max(0.0, free + leased)
        if size_bytes > spare:
            return spare
        account.reserve((home, pid), max(0.0, size_bytes - leased), time.monotonic() + ARRIVING_S)
        return None

    def arrived(self, home: int, pid: int) -> None:
        """The job's memory shows as used now, or it does not come."""
        self._core.memory.release((home, pid))

    def note_placement(self) -> None:
        """A job was placed."""
        self._has_placed.set()

    async def run(self) -> None:
        """Tell the hosts of this node's placed jobs, until cancelled."""
        while await self._has_placed.wait():
            await next_beat(PACE.of(_EVERY_S))
            if not (needs := self._needs_by_host()):
                self._has_placed.clear()
            table = self._core.gossip.table
            large = {host for host in needs if host in table and needs[host] >= _TOLD_SHARE * table[host][0].mem_total}
            hosts, self._told = large | self._told, large
            await asyncio.gather(*(self._tell(host, needs[host] if host in large else 0) for host in hosts))

    def _needs_by_host(self) -> Counter[int]:
        needs: Counter[int] = Counter()
        for job in (one for one in self._migration.away() if one.is_placed):
            with contextlib.suppress(OSError):  # it has ended
                needs[job.node] += self.need_bytes(os.readlink(f"/proc/{job.pid}/exe"))
        return needs

    async def _tell(self, host: int, need_bytes: int) -> None:
        try:
            answer = await self._node.call_peer(host, VERB, {"bytes": need_bytes}, _ANSWER_S)
            self._core.peers.tell_memory(host, whole(answer, "free_bytes"), time.monotonic() + PACE.of(2 * _EVERY_S))
        except MosixError as error:
            log.debug("memory.not_reserved", extra={"node": host, "why": error.message})

    async def _reserve_for_placed(self, peer: PeerCaller, args: dict[str, Any]) -> dict[str, Any]:
        """The answer leaves out the home's own reservation, which the gossip cannot."""
        account, need_bytes = self._core.memory, whole(args, "bytes")
        jobs = [guest.pid for guest in self._migration.guests() if guest.is_placed and guest.home == peer.node]
        used = await asyncio.to_thread(lambda: sum(map(used_bytes, jobs))) if jobs else 0
        self._measure()
        account.release(peer.node)
        free_bytes = self._core.offer().mem_free
        unused_bytes = min(need_bytes - used, free_bytes)
        account.reserve(peer.node, max(0.0, unused_bytes), time.monotonic() + _VALID_S)
        return {"free_bytes": int(free_bytes)}

    def _measure(self) -> None:
        account, now = self._core.memory, time.monotonic()
        self._capacity.read_memory_limits()
        account.total, account.used = self._capacity.memory()
        account.spare_for_guests = self._capacity.spare_for_guests()
        account.expire(now)
