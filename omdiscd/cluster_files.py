"""/mfs as a service of the daemon: the process behind the mount, and the one that serves this node's files.

Owns starting, watching and ending both, and telling the first which nodes are up.  They outlive a daemon that is
killed, and the next one takes them over, so that nobody's open files are lost by its restart.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import signal
import time
from pathlib import Path
from typing import Annotated, Any

import msgspec

from migrated.clusterfs.client_main import ClientSpec
from migrated.clusterfs.server_main import ServerSpec
from migrated.linux.spawn import LOOK_AGAIN, Shims
from migrated.mfs.dfsa.identical import IdenticalSpec, fingerprints
from migrated.probe.status import ProcessVanished, read_facts
from omdiscd.admin.evacuation import nobody_listens
from omdiscd.admin.service import AdminService
from omdiscd.config import section
from omdiscd.control.registry import Registry
from omdiscd.io.peer_server import PeerRegistry
from omdiscd.node import MemberView, Node
from omprotocol.errors import MosixError
from omprotocol.rhythm import next_beat

log = logging.getLogger(__name__)

LOOK_S = 1.0
SHOWN_S = 10.0
"""A node may get another address without being another member."""
CLIENT, SERVER, IDENTICAL = "mfs-client", "mfs-server", "mfs-digests"


class FilesForm(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Section [mfs]: whether the files of all nodes are shown here, and where; directories that a guest takes from its
    host where home's are the same.
    """

    enabled: bool = True
    mount_point: Annotated[str, msgspec.Meta(pattern="^/[^/]")] = "/mfs"
    identical: tuple[Annotated[str, msgspec.Meta(pattern="^/[^/]")], ...] = ("/usr",)


class _Record(msgspec.Struct):
    """A process an earlier daemon may have started."""

    pid: int
    start_ticks: int
    specification: str

    def runs(self) -> bool:
        try:
            return read_facts(self.pid).start_ticks == self.start_ticks
        except ProcessVanished:
            return False


class ClusterFiles:
    """A service (see `service.Service`)."""

    def __init__(self, node: Node, admin: AdminService, shims: Shims) -> None:
        self._node = node
        self._admin = admin
        self._shims = shims
        self._form = section(node.config.mfs, FilesForm, node.paths.config_file, "mfs")
        self._directory = node.paths.run_dir / "mfs"
        self._shown: dict[int, str] = {}
        self._shown_as: int | None = None
        self._shown_until_s = 0.0
        self._running: dict[str, int] = {}
        self._digests: dict[str, str] = {}

    def register(self, verbs: Registry, peer_verbs: PeerRegistry) -> None:
        """Add nothing: /mfs is used by using it."""

    def on_member_change(self, member: MemberView, before: str | None) -> None:
        """Show it at the next look."""
        self._shown_as = None

    async def run(self) -> None:
        """Keep both processes running, as the settings want it, until cancelled."""
        if not self._form.enabled:
            return
        self._admin.end_files_with(lambda: self._end(SERVER))
        self._directory.mkdir(mode=0o755, parents=True, exist_ok=True)
        try:
            while True:
                self._show_nodes()
                if self._shown:
                    await self._keep(CLIENT, self._client())
                    if self._admin.settings.nomfs:
                        self._end(SERVER)
                    else:
                        await self._keep(SERVER, self._server())
                    await self._compare()
                await next_beat(LOOK_S)
        finally:
            self._end(SERVER)
            self._end(IDENTICAL)
            (self._directory / "identical.json").unlink(missing_ok=True)
            if not self._admin.migration.guests():
                self._end(CLIENT)

    async def _compare(self) -> None:
        """Know which directories are like those of other nodes, before anybody moves.

        Whoever runs on what has changed since is brought home: there is no other way back to the right files.
        """
        migration, directories = self._admin.migration, self._form.identical
        if not directories or len(self._shown) < 2:
            return
        if IDENTICAL not in self._running:
            self._digests = {}  # nothing is known yet: that is no change
        await self._keep(IDENTICAL, IdenticalSpec(directories, str(self._node.paths.run_dir)))
        known = fingerprints(self._node.paths.run_dir)
        now = {path: known[path] for path in directories if path in known}
        changed = [path for path, digest in self._digests.items() if now.get(path) != digest]
        self._digests = now
        if changed:
            log.warning("mfs.changed", extra={"directories": ", ".join(changed)})
            guests = (migration.send_guest(guest.pid, "home") for guest in migration.guests())
            own = (migration.move(process.pid, "home", nobody_listens) for process in migration.away())
            for outcome in await asyncio.gather(*guests, *own, return_exceptions=True):
                if isinstance(outcome, Exception):
                    log.warning("mfs.not_brought_home", extra={"why": str(outcome)})

    def _client(self) -> ClientSpec:
        paths, network = self._node.paths, self._node.config.network
        return ClientSpec(
            node=self._node.number,
            port=network.mfs_port,
            mount_point=self._form.mount_point,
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
        )

    def _show_nodes(self) -> None:
        node = self._node
        now_s = time.monotonic()
        if self._shown_as == node.own_node and now_s < self._shown_until_s:
            return
        self._shown_as, self._shown_until_s = node.own_node, now_s + SHOWN_S
        nodes = {view.node: view.address for view in node.members() if view.is_up}
        if node.own_node:
            nodes[node.own_node] = node.address
        if nodes != self._shown:
            _write(self._directory / "nodes.json", msgspec.json.encode(nodes))
            self._shown = nodes
            self._shims.tell(self._running.get(CLIENT, 0), LOOK_AGAIN)

    async def _keep(self, name: str, specification: Any) -> None:
        """See to it that the process `name` runs with this specification."""
        if name in self._running:
            return
        told = msgspec.json.encode(specification)
        record = self._recorded(name)
        if record is not None and record.specification == told.decode():
            self._running[name] = record.pid
            self._shims.watch(record.pid, lambda: self._ended(name))
            self._shims.tell(record.pid, LOOK_AGAIN)
            return
        self._end(name)
        try:
            pid = int(await self._shims.start(name, told, lambda: self._ended(name)))
            record = _Record(pid, read_facts(pid).start_ticks, told.decode())
        except (MosixError, ProcessVanished) as error:
            log.warning("mfs.not_started", extra={"shim": name, "why": str(error)})
            return
        self._running[name] = pid
        _write(self._directory / f"{name}.json", msgspec.json.encode(record))

    def _recorded(self, name: str) -> _Record | None:
        try:
            record = msgspec.json.decode((self._directory / f"{name}.json").read_bytes(), type=_Record)
        except (OSError, msgspec.DecodeError):
            return None
        return record if record.runs() else None

    def _end(self, name: str) -> None:
        """End the process and those it has forked; the client takes its mount away first."""
        record = self._recorded(name)
        if record is not None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(record.pid, signal.SIGTERM)
        (self._directory / f"{name}.json").unlink(missing_ok=True)

    def _ended(self, name: str) -> None:
        if self._running.pop(name, None) is not None:
            log.info("mfs.ended", extra={"shim": name})


def _write(path: Path, content: bytes) -> None:
    draft = path.with_suffix(".new")
    draft.write_bytes(content)
    draft.rename(path)
