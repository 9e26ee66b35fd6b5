"""Moves a daemon without a configured interface to another one, after a change of VPN, cable or Wi-Fi.

The daemon moves only while it hears no other node.  So it never leaves its cluster for a new default route.
"""

import asyncio
import logging
from collections.abc import Callable

from omdiscd.cluster.node import MemberView, ThisNode
from omdiscd.configuration.interface_choice import choose_interface
from omdiscd.configuration.settings import DaemonSettings
from omdiscd.control.registry import Registry
from omdiscd.io.interfaces import present_interfaces
from omdiscd.io.peer_server import PeerRegistry
from omprotocol.errors import MosixError
from omprotocol.rhythm import next_beat

log = logging.getLogger(__name__)
POLL_S = 3.0


class Roaming:
    """A service.  `reread` returns the settings on disk, and `restart` restarts the daemon with them."""

    def __init__(
        self,
        node: ThisNode,
        settings: DaemonSettings,
        reread: Callable[[], DaemonSettings],
        restart: Callable[[], None],
    ) -> None:
        self._node, self._settings, self._reread, self._restart = node, settings, reread, restart

    def register(self, verbs: Registry, peer_verbs: PeerRegistry) -> None:
        """Do nothing: this service has no verbs."""

    def on_member_change(self, member: MemberView, before: str | None) -> None:
        """Do nothing: the network can change at any time after the last member has gone."""

    async def run(self) -> None:
        """Watch until the daemon has to restart."""
        reported = ""
        while not self._settings.fixed_interfaces:
            await next_beat(POLL_S)
            if any(one.is_up and one.node != self._node.number for one in self._node.members()):
                continue
            try:
                if name := await asyncio.to_thread(self._better_interface):
                    log.warning("network.interface_changed", extra={"interface": name})
                    self._restart()
                    return
            except (MosixError, OSError) as error:
                why = error.code if isinstance(error, MosixError) else str(error)
                if why != reported:
                    log.warning("network.interface_kept", extra={"why": (reported := why)})

    def _better_interface(self) -> str | None:
        """Another interface to use.  Blocks.  Raises MosixError if the daemon could not start with it."""
        now = self._settings
        if choose_interface(now.config.network, self._node.paths.state_dir, now.key) in now.interfaces:
            return None
        new = self._reread()
        found = present_interfaces(new.interfaces, new.config.network.address)
        if not found or new.interfaces == now.interfaces:
            return None
        _, (primary, *_) = new.numbering.own(found)
        return primary.name
