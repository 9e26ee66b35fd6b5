"""The service that keeps the host's cache of guests' files within its limits; see migrated/mfs/client/file_cache.py."""

import asyncio
import logging
from typing import Final

from migrated.memory.node_memory import free_bytes
from migrated.mfs.client.file_cache import KEPT_S, renew_cache
from omdiscd.cluster.node import MemberView, ThisNode
from omdiscd.configuration.config import section
from omdiscd.configuration.sections import FilesForm
from omdiscd.control.registry import Registry
from omdiscd.io.peer_server import PeerRegistry

log = logging.getLogger(__name__)
_PAUSE_S: Final = 60.0
_MEMORY_PARTS: Final = 16
"""On a node without a disk, the cache takes one such part of the free memory."""


class CacheUpkeep:
    """See `omdiscd.cluster.service.Service`."""

    def __init__(self, node: ThisNode) -> None:
        self._paths = node.paths
        self._limit_bytes = section(node.config.mfs, FilesForm, node.paths.config_file, "mfs").cache_mib << 20
        self._problem = ""

    def register(self, verbs: Registry, peer_verbs: PeerRegistry) -> None:
        """It has no verbs."""

    def on_member_change(self, member: MemberView, before: str | None) -> None:
        """The cache does not depend on the members."""

    async def run(self) -> None:
        """Serve until cancelled.  The cache is emptied first, since a reboot loses its key, and in the end."""
        try:
            await asyncio.to_thread(self._renew, self._limit_bytes, 0.0)
            while True:
                await asyncio.sleep(_PAUSE_S)
                await asyncio.to_thread(self._renew, self._limit_bytes, KEPT_S)
        finally:
            await asyncio.to_thread(self._renew, 0, 0.0)

    def _renew(self, limit_bytes: int, kept_s: float) -> None:
        try:
            allowed_bytes = renew_cache(self._paths, limit_bytes, free_bytes() // _MEMORY_PARTS, kept_s)
            problem = "its disk is nearly full" if limit_bytes and not allowed_bytes else ""
        except OSError as error:
            problem = str(error)
        if problem and problem != self._problem:
            log.warning("mfs.cache_failed", extra={"why": problem})
        self._problem = problem
