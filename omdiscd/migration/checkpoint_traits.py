"""The verb `checkpoint.traits`: gathers the traits of a job from this node and from the hosts of its processes."""

import asyncio
import contextlib
import logging
from collections.abc import Sequence
from functools import partial
from typing import Any

import msgspec

from migrated.checkpoint.saving.traits import JobTraits, read_traits
from migrated.core.errors import ProcessGone
from migrated.probe.status import descendants
from omdiscd.admin.interfaces import ProcessAway
from omdiscd.cluster.node import ThisNode
from omdiscd.io.peer_server import PeerCaller
from omdiscd.migration.service import Migration
from omprotocol.errors import MosixError

log = logging.getLogger(__name__)
PEER_VERB = "guest-traits"


class TraitsGatherer:
    """Both sides of PEER_VERB."""

    def __init__(self, node: ThisNode, migration: Migration) -> None:
        self._node, self._migration = node, migration

    async def of_job(self, root: int) -> JobTraits:
        """Raises MosixError, such as `no-such-process`."""
        traits, away = await self._migration.read(partial(_at_home, root, self._migration.away()))
        hosts = {one.node for one in away}
        for part in await asyncio.gather(*(self._ask(host, [one.pid for one in away]) for host in hosts)):
            traits.add(part)
            traits.minor.clear()
        return traits

    async def answer(self, peer: PeerCaller, args: dict[str, Any]) -> dict[str, Any]:
        """A node learns only of its own processes."""
        pids = args.get("pids")
        return dict(msgspec.to_builtins(await self._of_guests(peer.node, pids if isinstance(pids, list) else [])))

    async def _ask(self, host: int, pids: list[int]) -> JobTraits:
        if host == self._node.number:
            return await self._of_guests(host, pids)
        try:
            return msgspec.convert(await self._node.call_peer(host, PEER_VERB, {"pids": pids}), JobTraits)
        except (MosixError, msgspec.ValidationError) as error:  # the job is checked once
            log.debug("checkpoint.traits_unknown", extra={"node": host, "why": str(error)})
            return JobTraits({"unknown"})

    async def _of_guests(self, home: int, pids: list[int]) -> JobTraits:
        roots = [one.pid for one in self._migration.guests() if one.home == home and one.home_pid in pids]
        return await self._migration.read(partial(_on_host, roots))


def _at_home(root: int, all_away: Sequence[ProcessAway]) -> tuple[JobTraits, list[ProcessAway]]:
    """The traits of the job's processes at home, and those of its trees that are away."""
    pids = {root, *descendants(root)}
    away = [one for one in all_away if not pids.isdisjoint(one.tree)]
    return read_traits(pids - _with_descendants([one.pid for one in away]), is_home=True), away


def _on_host(roots: list[int]) -> JobTraits:
    return read_traits(_with_descendants(roots), is_home=False)


def _with_descendants(roots: list[int]) -> set[int]:
    pids = set(roots)
    for root in roots:
        with contextlib.suppress(ProcessGone):
            pids.update(descendants(root))
    return pids
