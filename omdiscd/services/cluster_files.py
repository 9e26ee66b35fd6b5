"""The /mfs service: runs the FUSE client behind the mount, and the server for this node's files.

Starts, watches and stops both processes, and tells the client which nodes are up. They survive if the daemon is killed
and the next daemon adopts them, so that open files stay valid across the restart.
"""

import asyncio
import contextlib
import logging
import os
import signal
import time
from pathlib import Path
from typing import Any

import msgspec

from migrated.clusterfs.client_main import ClientSpec
from migrated.clusterfs.entry_link import make_link, remove_link, unlisted_mount_point
from migrated.clusterfs.server_main import ServerSpec
from migrated.core.errors import ProcessGone
from migrated.home.journal import Journal
from migrated.jail.guest_records import known_guests
from migrated.jail.placed_processes import placed_away, placed_guests
from migrated.linux.spawn import RELOAD_SIGNAL, Shims
from migrated.mfs.mount_point import record_mount_point, recorded_mount_point, unmount_unused
from migrated.mfs.protocol.content_digests import record_trees
from migrated.probe.status import read_facts
from omdiscd.admin.service import AdminService
from omdiscd.cluster.node import MemberView, ThisNode
from omdiscd.configuration.config import section
from omdiscd.configuration.sections import FilesForm
from omdiscd.control.registry import Registry
from omdiscd.io.peer_server import PeerRegistry
from omprotocol.atomic_file import replace_file
from omprotocol.errors import MosixError
from omprotocol.paths import Paths
from omprotocol.rhythm import PACE, next_beat
from omprotocol.version import VERSION

log = logging.getLogger(__name__)

LOOK_S = 1.0
SHOWN_S = 10.0
"""The node list is refreshed this often, because an address can change without a membership event."""
CLIENT, SERVER = "mfs-client", "mfs-server"


class _Record(msgspec.Struct):
    """The record of a helper process, by which a later daemon can adopt it."""

    pid: int
    start_ticks: int
    specification: str
    version: str = ""

    def runs(self) -> bool:
        try:
            return read_facts(self.pid).start_ticks == self.start_ticks
        except ProcessGone:
            return False


class ClusterFiles:
    """The /mfs service (see `omdiscd.cluster.service.Service`)."""

    def __init__(self, node: ThisNode, admin: AdminService, shims: Shims) -> None:
        self._node = node
        self._admin = admin
        self._shims = shims
        self._form = section(node.config.mfs, FilesForm, node.paths.config_file, "mfs")
        self._directory = node.paths.run_dir / "mfs"
        self._published: dict[int, str] = {}
        self._published_as: int | None = None
        self._published_until_s = 0.0
        self._running: dict[str, int] = {}
        self._mount_point = recorded_mount_point(node.paths.run_dir)

    def register(self, verbs: Registry, peer_verbs: PeerRegistry) -> None:
        """Do nothing: /mfs has no verbs."""

    def on_member_change(self, member: MemberView, before: str | None) -> None:
        """Refresh the client's node list now: a job of a new node may arrive at once, and use /mfs/home."""
        if self._published_as is not None:  # otherwise the service has not begun, or a refresh is due already
            self._published_as = None
            asyncio.get_running_loop().call_soon(self._publish_nodes)

    async def run(self) -> None:
        """Keep both processes running, as the settings want it, until cancelled."""
        self._directory.mkdir(mode=0o755, parents=True, exist_ok=True)
        record_trees(self._node.paths.run_dir, self._form.identical if self._form.enabled else ())
        if not self._form.enabled:
            record_mount_point(self._node.paths.run_dir, "")
            return
        self._admin.end_files_with(lambda: self._end(SERVER))
        if not (is_settled := self._settle_mount_point()):
            log.warning("mfs.old_mount_in_use", extra={"path": self._mount_point})
        is_client_old = (record := self._recorded(CLIENT)) is not None and record.version != VERSION
        try:
            while True:
                if is_client_old and not _has_jobs(self._node.paths):  # their jails would lose /mfs
                    is_client_old = False
                    self._end(CLIENT)
                is_settled = is_settled or self._settle_mount_point()
                self._publish_nodes()
                if self._published:
                    if self._admin.settings.nomfs:
                        self._end(SERVER)
                    else:
                        await self._ensure_running(SERVER, self._server())
                    # After the server, or this node would refuse the first uses of its own /mfs/here.
                    await self._ensure_running(CLIENT, self._client())
                await next_beat(PACE.of(LOOK_S))
        finally:
            self._end(SERVER)
            if not (self._admin.migration.guests() or self._admin.migration.away()):  # their jails would lose /mfs
                self._end(CLIENT)

    def _settle_mount_point(self) -> bool:
        """Prepare the mount point that the settings ask for.  Returns False while an earlier one must stay.

        A change takes /mfs away from the jails of this node's guests, and from those of its jobs on other nodes.
        """
        paths, entry = self._node.paths, self._form.mount_point
        wanted = entry if self._form.plain_mount else str(unlisted_mount_point(paths.run_dir))
        try:
            if self._mount_point not in ("", wanted):
                if _has_jobs(paths) or not unmount_unused(self._mount_point):
                    return False
                self._end(CLIENT)
            if self._form.plain_mount:
                remove_link(Path(entry), paths.run_dir)
            else:
                make_link(Path(entry), paths.run_dir)
            os.makedirs(wanted, 0o755, exist_ok=True)  # jails of jobs that leave before the client runs need it
        except OSError as error:
            log.warning("mfs.plain_mount", extra={"path": entry, "why": str(error)})
            wanted = entry
        self._mount_point = wanted
        record_mount_point(paths.run_dir, wanted)
        return True

    def _client(self) -> ClientSpec:
        paths, network = self._node.paths, self._node.config.network
        return ClientSpec(
            node=self._node.number,
            port=network.mfs_port,
            mount_point=self._mount_point,
            run_dir=str(paths.run_dir),
            etc_dir=str(paths.etc_dir),
        )

    def _server(self) -> ServerSpec:
        node = self._node
        return ServerSpec(
            node=node.number,
            address=node.address,
            port=node.config.network.mfs_port,
            etc_dir=str(node.paths.etc_dir),
            same_people=node.config.accounts.same_people,
            run_dir=str(node.paths.run_dir),
        )

    def _publish_nodes(self) -> None:
        node = self._node
        now_s = time.monotonic()
        if self._published_as == node.own_node and now_s < self._published_until_s:
            return
        self._published_as, self._published_until_s = node.own_node, now_s + SHOWN_S
        nodes = {view.node: view.address for view in node.members() if view.is_up}
        if node.own_node:
            nodes[node.own_node] = node.address
        elif nodes and node.number:  # it is still claiming its number, and a job may use /mfs/here right after that
            nodes.setdefault(node.number, node.address)
        if nodes != self._published:
            replace_file(self._directory / "nodes.json", msgspec.json.encode(nodes), sync=False)
            self._published = nodes
            self._shims.tell(self._running.get(CLIENT, 0), RELOAD_SIGNAL)

    async def _ensure_running(self, name: str, specification: Any) -> None:
        """Make sure that the helper `name` runs with this specification, adopting it if it already does."""
        if name in self._running:
            return
        encoded = msgspec.json.encode(specification)
        record = self._recorded(name)
        if record is not None and record.specification == encoded.decode():
            self._running[name] = record.pid
            self._shims.watch(record.pid, lambda: self._ended(name))
            self._shims.tell(record.pid, RELOAD_SIGNAL)
            return
        self._end(name)
        try:
            pid = int(await self._shims.start(name, encoded, lambda: self._ended(name)))
            record = _Record(pid, read_facts(pid).start_ticks, encoded.decode(), VERSION)
        except MosixError as error:
            log.warning("mfs.not_started", extra={"shim": name, "why": str(error)})
            return
        self._running[name] = pid
        replace_file(self._directory / f"{name}.json", msgspec.json.encode(record), sync=False)

    def _recorded(self, name: str) -> _Record | None:
        try:
            record = msgspec.json.decode((self._directory / f"{name}.json").read_bytes(), type=_Record)
        except OSError, msgspec.DecodeError:
            return None
        return record if record.runs() else None

    def _end(self, name: str) -> None:
        """Terminate the helper and its children; the client unmounts first."""
        record = self._recorded(name)
        if record is not None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(record.pid, signal.SIGTERM)
        (self._directory / f"{name}.json").unlink(missing_ok=True)

    def _ended(self, name: str) -> None:
        if self._running.pop(name, None) is not None:
            log.info("mfs.ended", extra={"shim": name})


def _has_jobs(paths: Paths) -> bool:
    """Whether this node has guests or jobs away.  Reads the records, which a new daemon may not have adopted yet."""
    has_moved_jobs = any(Journal(paths.journal_dir).scan())
    return has_moved_jobs or any(listed(paths.run_dir) for listed in (known_guests, placed_away, placed_guests))
