"""The service that keeps the digests of equal files across a restart, and has those of the compilers made ahead.

Nothing depends on it: a digest that is missing is computed when a job needs it.
"""

import asyncio
import logging
import subprocess
from collections.abc import Callable
from typing import Final

from migrated.linux.poll import until_readable
from migrated.linux.records import UnreadableRecord
from migrated.mfs.protocol.stored_digests import restore_digests, store_digests
from omdiscd.cluster.node import MemberView
from omdiscd.control.registry import Registry
from omdiscd.io.peer_server import PeerRegistry
from omdiscd.services.digests_ahead import command_line
from omprotocol.paths import Paths

log = logging.getLogger(__name__)

FIRST_PAUSE_S: Final = 60.0
"""A machine that has just booted has better uses for its disk."""
PAUSE_S: Final = 3600.0
"""How soon an upgraded compiler is found."""
_ENVIRONMENT: Final = {"PATH": "/usr/bin:/bin", "LANG": "C.UTF-8"}


class KeptDigests:
    """See `omdiscd.cluster.service.Service`."""

    def __init__(self, paths: Paths) -> None:
        self._paths = paths

    def register(self, verbs: Registry, peer_verbs: PeerRegistry) -> None:
        """It has no verbs."""

    def on_member_change(self, member: MemberView, before: str | None) -> None:
        """The digests do not depend on the members."""

    async def run(self) -> None:
        """Serve until cancelled, and then store the digests."""
        try:
            await self._try(restore_digests, "mfs.digests_not_restored")
            await asyncio.sleep(FIRST_PAUSE_S)
            while True:
                try:
                    await self._digest_compilers()
                except OSError as error:
                    log.warning("mfs.digests_not_made", extra={"why": str(error)})
                await asyncio.sleep(PAUSE_S)
        finally:
            await self._try(store_digests, "mfs.digests_not_stored")

    async def _try(self, work: Callable[[Paths], None], failure: str) -> None:
        try:
            await asyncio.to_thread(work, self._paths)
        except (OSError, UnreadableRecord) as error:
            log.warning(failure, extra={"why": str(error)})

    async def _digest_compilers(self) -> None:
        process = _start(command_line(self._paths.run_dir))
        assert process.stdout is not None
        try:
            await until_readable(process.stdout.fileno())  # it writes only when it ends
            output, errors = await asyncio.to_thread(process.communicate)
        finally:
            process.kill()  # without a wait, which would be long at its priority on a busy node
        if process.returncode:
            raise OSError(errors.strip().rpartition("\n")[2] or f"its process ended with status {process.returncode}")
        if files := int(output):
            log.info("mfs.digests_made", extra={"files": files})


def _start(command: list[str]) -> subprocess.Popen[str]:
    pipe = subprocess.PIPE
    return subprocess.Popen(command, stdout=pipe, stderr=pipe, text=True, cwd="/", env=_ENVIRONMENT)
