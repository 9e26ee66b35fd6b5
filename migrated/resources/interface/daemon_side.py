"""What a resource kind does in the daemon, for processes that are home again and so have no shim."""

from migrated.wire.requests import MoveReport


class DaemonSide:
    """One per kind and daemon.  The hooks run in the daemon's event loop, and must neither block nor raise."""

    def came_home(self, report: MoveReport) -> None:
        """A tree has been restored in place."""

    async def run(self) -> None:
        """Do the kind's background work.  Cancelled when the daemon ends."""
