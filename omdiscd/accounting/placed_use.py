"""What placed jobs have used so far, with their children, for the process lists at their home.

Their shim reports that only every two seconds, when most compilers have ended.  So home asks the hosts' daemons, but
only while somebody lists processes.
"""

import asyncio
import contextlib
import logging
from collections.abc import Collection, Mapping
from typing import Any, Final

import msgspec

from migrated.core.errors import ProcessGone
from migrated.probe.status import descendants
from migrated.probe.tree_memory import used_bytes
from omdiscd.admin.interfaces import MigrationControl
from omdiscd.admin.nodes import ASKED_AT_ONCE
from omdiscd.balancing.sampling.sampler import cpu_used_s
from omdiscd.cluster.node import MemberView, ThisNode
from omdiscd.control.registry import Registry
from omdiscd.io.peer_server import PeerCaller, PeerRegistry
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

log = logging.getLogger(__name__)
PEER_VERB: Final = "placed-use"
ANSWER_S: Final = scaled(1.0)
"""For all hosts together."""
_Use = tuple[int, float, int]
"""A job's PID at home, its CPU seconds and its resident bytes."""


class PlacedUse:
    """See `omdiscd.cluster.service.Service`."""

    def __init__(self, node: ThisNode, migration: MigrationControl) -> None:
        self._node, self._migration = node, migration

    def register(self, verbs: Registry, peer_verbs: PeerRegistry) -> None:
        """Add the peer verb."""
        peer_verbs.add(PEER_VERB, self._asked)

    def on_member_change(self, member: MemberView, before: str | None) -> None:
        """It keeps nothing of other nodes."""

    async def run(self) -> None:
        """Do nothing: this service has no background work."""

    async def on_hosts(self, hosts: Collection[int]) -> dict[int, tuple[float, int]]:
        """CPU seconds and resident bytes by PID, without the jobs of a host that is silent."""
        found: dict[int, tuple[float, int]] = {}
        slots = asyncio.Semaphore(ASKED_AT_ONCE)

        async def ask(host: int) -> None:
            try:
                async with slots:
                    jobs = msgspec.convert((await self._node.call_peer(host, PEER_VERB)).get("jobs"), list[_Use])
            except (MosixError, msgspec.ValidationError) as error:
                log.debug("placed_use.unknown", extra={"node": host, "why": str(error)})
            else:
                found.update((pid, (cpu_s, rss_bytes)) for pid, cpu_s, rss_bytes in jobs)

        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(ANSWER_S):
                await asyncio.gather(*map(ask, hosts))
        return found

    async def _asked(self, peer: PeerCaller, _args: dict[str, Any]) -> dict[str, Any]:
        jobs = {one.home_pid: one.pid for one in self._migration.guests() if one.is_placed and one.home == peer.node}
        return {"jobs": await asyncio.to_thread(_uses, jobs)}  # /proc waits for a process that is in an exec


def _uses(jobs: Mapping[int, int]) -> list[_Use]:
    uses = []
    for home_pid, pid in jobs.items():
        with contextlib.suppress(ProcessGone):
            tree = [pid, *descendants(pid)]  # parents first, so a child that is reaped meanwhile never counts twice
            cpu_s = sum(cpu_used_s(one, with_children=True) for one in tree)
            uses.append((home_pid, round(cpu_s, 2), used_bytes(pid)))
    return uses
