"""Plugs administration and the hpc tree into the daemon as one service."""

import asyncio

from omdiscd import __version__
from omdiscd.admin.config_verbs import ConfigVerbs
from omdiscd.admin.interfaces import LoadSource, MigrationControl, NoMigration
from omdiscd.admin.mapped_cluster import MappedCluster
from omdiscd.admin.process_verbs import ProcessVerbs
from omdiscd.admin.service import AdminService
from omdiscd.admin.verbs import AdminVerbs
from omdiscd.cluster.node import MemberView, ThisNode
from omdiscd.configuration.numbering import load_numbering
from omdiscd.configuration.openmosix_config import FILE_NAME, read_openmosix_config
from omdiscd.control.registry import Registry
from omdiscd.hpc.mounted import serve_hpc
from omdiscd.io.peer_server import PeerRegistry


class Administration:
    """The administration service (see `omdiscd.cluster.service.Service`). Without `migration`, nothing can move."""

    def __init__(
        self, node: ThisNode, migration: MigrationControl | None = None, load: LoadSource | None = None
    ) -> None:
        self._node = node
        self.service = AdminService(
            node.paths.state_dir,
            MappedCluster(node, load_numbering(node.paths.map_file).table),
            migration if migration is not None else NoMigration(),
            load,
        )
        self.service.start_with(read_openmosix_config(node.paths.etc_dir / FILE_NAME))

    def register(self, verbs: Registry, peer_verbs: PeerRegistry) -> None:
        """Add the verbs of administration."""
        AdminVerbs(self.service).register(verbs, peer_verbs)
        ProcessVerbs(self.service.processes, self.service.start_move_of_guest).register(verbs)
        config = ConfigVerbs(self._node.config, self._node.paths, self.service)
        verbs.add("config.get", config.get, "anyone")

    def refusal_of_guests(self) -> str | None:
        """Why this node takes no guests now, or None."""
        settings = self.service.settings
        if settings.stopped:
            return f"Node {self._node.number} takes no guests: openMosix is stopped there."
        if settings.block or settings.drain:
            return f"Node {self._node.number} takes no guests ({'block' if settings.block else 'drain'} is set)."
        return None

    async def run(self) -> None:
        """Serve until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.service.run(), name="admin")
            if self._node.config.hpc.get("enabled", True):
                tasks.create_task(serve_hpc(self._node.paths.hpc_dir, self.service, version_text()), name="hpc tree")

    def on_member_change(self, member: MemberView, before: str | None) -> None:
        """Do nothing: nodes are queried on demand."""


def version_text() -> str:
    """The text of `admin/version`."""
    return f"openMosix Version {__version__} (user space)\nDFSA is enabled\nSimple network topology"
