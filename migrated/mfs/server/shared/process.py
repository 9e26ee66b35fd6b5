"""The shared server's process, and how a placer passes it a new link."""

from __future__ import annotations

import codecs
import contextlib
import gc
import logging
import os
import socket
import threading
from collections.abc import Callable
from pathlib import Path

import msgspec

from migrated.linux.fork_child import fork_child
from migrated.linux.poll import readable
from migrated.linux.resumable_stream import Stream
from migrated.mfs.modes import ServerConfig
from migrated.mfs.protocol.content_digests import DigestTable
from migrated.mfs.protocol.shareables import PassedOn, Recorded
from migrated.mfs.server.export import Export
from migrated.mfs.server.server import enter_export
from migrated.mfs.server.shared.link import LinkSite, ServedLink
from migrated.mfs.server.shared.tables import SharedTables
from migrated.mfs.server.standing.link_ends import LinkEnds
from migrated.mfs.server.standing.mapped_files import MappedForWriting

_log = logging.getLogger(__name__)
_PACKET_BYTES, _FDS_MAX = 64 << 10, 64
Dialer = Callable[[bytes, Callable[[], bool]], Stream]
"""Connects to a host's proxy.  It is given the link's route, and a function that says whether the link has ended."""


class _NewLink(msgspec.Struct, frozen=True):
    """Comes with the server's end of the lifeline, and then the descriptors of a `LinkEnds`."""

    route: bytes
    state_dir: str
    mount_point: str
    has_undo_logs: bool


class SharedServer:
    """The placer's side.  Forks the server, which is killed with its last link.  Raises OSError.

    `run_dir` has the table of digests.
    """

    def __init__(
        self, view: Export, options: ServerConfig, dial: Dialer, mapped: MappedForWriting | None, run_dir: Path | None
    ) -> None:
        self._channel, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        self._channel.setblocking(False)
        self._links = 0

        def serve() -> int:
            codecs.lookup("idna")  # a connection needs it, and no module can be imported in the export
            home = os.open("/", os.O_PATH | os.O_CLOEXEC)
            digests = None if run_dir is None else DigestTable(run_dir)
            root_fd, flush_matters = enter_export(view, home)
            site = LinkSite(SharedTables(root_fd, options, mapped), options, flush_matters, home, digests)
            _accept_links(theirs, site, dial)
            return 0

        with theirs:
            self.process = fork_child("files", {theirs.fileno()}, serve)

    def add_link(self, route: bytes, ends: LinkEnds, source: Recorded, *, has_undo_logs: bool) -> SharedLink:
        """Have the server connect to a host.  `ends` were made from `source`.  Never blocks.  Raises OSError."""
        ours, theirs = socket.socketpair()
        self._links += 1
        link = SharedLink(self.process.pid, ours, self._remove_link)
        order = msgspec.msgpack.encode(_NewLink(route, str(ends.state_dir), ends.mount_point, has_undo_logs))
        try:
            socket.send_fds(self._channel, [order], [theirs.fileno(), *source.fds])
        except OSError:
            link.kill()
            raise
        finally:
            theirs.close()
            source.close()
        return link

    def _remove_link(self) -> None:
        self._links -= 1
        if not self._links:
            self._channel.close()
            self.process.kill()


class SharedLink:
    """Stands for one link as a `Child` does for a server of its own.  `pid` is the shared server's."""

    def __init__(self, pid: int, lifeline: socket.socket, on_end: Callable[[], None]) -> None:
        self.pid, self._lifeline, self._on_end = pid, lifeline, on_end

    def ended(self) -> bool:
        """Whether the server has stopped serving the link, or has exited."""
        return self._lifeline.fileno() < 0 or bool(readable([self._lifeline], 0))

    def kill(self) -> None:
        """End the link.  Idempotent."""
        if self._lifeline.fileno() >= 0:
            self._lifeline.close()
            self._on_end()


def _accept_links(channel: socket.socket, site: LinkSite, dial: Dialer) -> None:
    while True:
        packet, fds, _, _ = socket.recv_fds(channel, _PACKET_BYTES, _FDS_MAX)
        if not packet:
            return
        if fds:  # without room for descriptors the lifeline is lost, which ends the link
            order = msgspec.msgpack.decode(packet, type=_NewLink)
            threading.Thread(target=_run_link, args=(site, order, fds, dial), name="lifeline", daemon=True).start()


def _run_link(site: LinkSite, order: _NewLink, fds: list[int], dial: Dialer) -> None:
    try:
        with socket.socket(fileno=fds[0]) as lifeline, contextlib.closing(PassedOn(fds[1:])) as source:
            mapped = site.tables.leases.mapped or MappedForWriting()
            ends = LinkEnds(source, mapped, Path(order.state_dir), order.mount_point, for_compilers=True)
            source.close_shims_ends()
            link = ServedLink(site, ends, lifeline, has_undo_logs=order.has_undo_logs)
            with contextlib.closing(dial(order.route, lambda: link.is_over)) as stream:
                link.run(stream)
    except Exception:  # it must not end the other links
        _log.exception("files.link_failed")
    gc.collect()  # the buffers of earlier links
