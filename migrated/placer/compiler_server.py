"""The file server that a placer's compiler jails share (see mfs/server/shared), and its connections to their hosts.

It keeps the settings and the mounts with which it has started.  After a change that it cannot follow, a second server
takes the new links, and the first ends with its last.
"""

from __future__ import annotations

import contextlib
import logging
import ssl
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import msgspec

from migrated.linux.credentials import Credentials
from migrated.linux.resumable_stream import ResumableStream, StreamLost
from migrated.mfs.modes import ServerConfig, ServerMode
from migrated.mfs.protocol.shareables import Recorded
from migrated.mfs.server.export import Export
from migrated.mfs.server.shared.process import SharedLink, SharedServer
from migrated.mfs.server.standing.link_ends import LinkEnds
from migrated.mfs.server.standing.mapped_files import MappedForWriting
from migrated.placer.mount_watch import MountWatch
from migrated.wire.link import Link
from migrated.wire.messages import Hello
from migrated.wire.offer import Reservation
from migrated.wire.standing_requests import PlacerSpec
from migrated.wire.tls_streams import dial, notice_outages, pauses
from omprotocol.certificates import Identity, client_context
from omprotocol.errors import MosixError

_log = logging.getLogger(__name__)


class _Route(msgspec.Struct, frozen=True):
    """Where the proxy of a link is, and what the two ends show each other."""

    address: str
    port: int
    node: int
    hello: Hello
    certificate: bytes


class CompilerServers:
    """Starts a server when a link needs one."""

    def __init__(self, mapped: MappedForWriting) -> None:
        self._mapped = mapped
        self._latest: tuple[SharedServer, PlacerSpec, MountWatch] | None = None

    def add_link(
        self, spec: PlacerSpec, reservation: Reservation, link: Link, ends: LinkEnds, source: Recorded
    ) -> SharedLink:
        """Have the files of `link` served.  `ends` were made from `source`.  Raises OSError."""
        there = reservation.destination
        route = _Route(there.whereabouts.address, reservation.ports.files, there.node, link.hello, link.certificate)
        server = self.server_for(spec)
        return server.add_link(msgspec.msgpack.encode(route), ends, source, has_undo_logs=spec.recovery.is_on)

    def server_for(self, spec: PlacerSpec) -> SharedServer:
        """The server that takes a new link.  Raises OSError."""
        if self._latest is not None:
            server, its_spec, mounts = self._latest
            with contextlib.suppress(OSError):  # it has just ended
                if its_spec is spec and not server.process.ended() and not mounts.has_missed_any(server.process.pid):
                    return server
        client_context(spec.identity)  # it is cached, and the server could not load it
        with contextlib.closing(MountWatch()) as mounts:  # only its list of the present mounts is needed
            server = SharedServer(
                Export(credentials=Credentials(spec.owner.uid, spec.owner.gid, spec.owner.groups)),
                ServerConfig(ServerMode.COMPILER, heartbeat_s=spec.lease_s / 2),
                partial(_connect, spec.identity),
                self._mapped,
                Path(spec.run_dir),
            )
        self._latest = server, spec, mounts
        return server


def _connect(identity: Identity, encoded: bytes, is_over: Callable[[], bool]) -> ResumableStream:
    route = msgspec.msgpack.decode(encoded, type=_Route)

    def dial_once() -> ssl.SSLSocket:
        return notice_outages(dial(route.address, route.port, identity, route.node, route.hello, route.certificate))

    def dial_until_over() -> ssl.SSLSocket:
        for pause_s in pauses():
            time.sleep(pause_s)
            if is_over():
                break
            try:
                return dial_once()
            except MosixError as error:
                _log.debug("files.not_restored", extra={"node": route.node, "why": error.message})
        raise StreamLost("the link has ended")

    return ResumableStream(dial_once(), dial_until_over, leads=True)
