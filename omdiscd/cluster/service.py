"""The interface that every service of the daemon implements."""

from typing import Protocol

from omdiscd.cluster.node import MemberView
from omdiscd.control.registry import Registry
from omdiscd.io.peer_server import PeerRegistry


class Service(Protocol):
    """A part of the daemon that `daemon.py` composes. Everything is called in the daemon's event loop."""

    def register(self, verbs: Registry, peer_verbs: PeerRegistry) -> None:
        """Add the verbs of the service. Called once, before `run`."""

    async def run(self) -> None:
        """Work until cancelled; may return when there is nothing to do. An error that escapes ends the daemon."""

    def on_member_change(self, member: MemberView, before: str | None) -> None:
        """Handle a member's change of state. Must not block and should not raise."""
