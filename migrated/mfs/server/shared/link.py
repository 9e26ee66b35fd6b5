"""One link in the shared server: its threads, its turns, and its end.

A link ends when the placer closes its lifeline, when its host unmounts or sends garbage, or by a bug.  The placer sees
the same as when a server of its own exits.
"""

from __future__ import annotations

import contextlib
import errno
import logging
import os
import socket
import threading
import time
from dataclasses import dataclass, field
from typing import Final

from migrated.linux.resumable_stream import Stream
from migrated.mfs.modes import ServerConfig
from migrated.mfs.protocol.content_digests import DigestTable
from migrated.mfs.protocol.content_offers import ContentOffers
from migrated.mfs.protocol.fuse_constants import Opcode
from migrated.mfs.protocol.fuse_init import KNOWS_NO_OPENS, offered_extensions
from migrated.mfs.protocol.fuse_structs import HEADER
from migrated.mfs.protocol.fuse_wire import HEADER_BYTES
from migrated.mfs.server.dispatch import ServedConnection
from migrated.mfs.server.locks import Locks
from migrated.mfs.server.server import prepare_stream, serve_requests
from migrated.mfs.server.session import ServerSession
from migrated.mfs.server.shared.tables import SharedTables
from migrated.mfs.server.standing.inherited_files import ServedInheritance
from migrated.mfs.server.standing.job_files import serve_releases
from migrated.mfs.server.standing.link_ends import LinkEnds
from migrated.mfs.server.undo.peers import UndoPeers
from migrated.mfs.server.undo.recorder import UndoRecorder

_log = logging.getLogger(__name__)
_INIT_BYTES_MAX: Final = 4096


@dataclass(slots=True)
class LinkSite:
    """What all links of a server use.  `home`: a descriptor of home's root.  `peers.lock` guards `tables`."""

    tables: SharedTables
    options: ServerConfig
    flush_matters: bool
    home: int
    digests: DigestTable | None
    peers: UndoPeers = field(default_factory=UndoPeers)


class ServedLink:
    """As a context manager it is the link's turn, which raises ConnectionAbortedError once the link has ended."""

    def __init__(self, site: LinkSite, ends: LinkEnds, lifeline: socket.socket, *, has_undo_logs: bool) -> None:
        self._site, self._ends, self._lifeline, self._has_undo_logs = site, ends, lifeline, has_undo_logs
        self.is_over = False
        self._session: ServerSession | None = None
        self._undo: UndoRecorder | None = None
        self._releases: threading.Thread | None = None
        self._undo_lock = threading.RLock()
        """Taken first, so that a link which waits for a long rollback does not hold the tables."""

    def run(self, stream: Stream) -> None:
        """Serve `stream` until the link ends, and then let go of all that the host has used."""
        worker = threading.Thread(target=self._serve, args=(stream,), name="link", daemon=True)
        worker.start()
        with contextlib.suppress(ConnectionError):
            self._lifeline.recv(1)
        with self._site.peers.lock:
            self.is_over = True
        with contextlib.suppress(OSError), socket.socket(fileno=os.dup(stream.fileno())) as connection:
            connection.shutdown(socket.SHUT_RDWR)  # it may be broken already
        self._close()
        worker.join()

    def __enter__(self) -> None:
        self._undo_lock.acquire()
        try:
            self._take_tables()
        except BaseException:
            self.__exit__()
            raise

    def __exit__(self, *_: object) -> None:
        self._site.peers.lock.release()
        self._undo_lock.release()

    def _take_tables(self) -> None:
        self._site.peers.lock.acquire()
        if self.is_over:
            raise ConnectionAbortedError(errno.ECONNABORTED, "the link has ended")
        if self._session is not None and self._session.host is not None:
            self._site.tables.watch.current = self._session.host

    def _pause(self, seconds: float) -> None:
        self._site.peers.lock.release()
        time.sleep(seconds)
        self._take_tables()

    def _serve(self, stream: Stream) -> None:
        try:
            prepare_stream(stream)
            init = _receive_init(stream)
            with self:
                connection = self._begin(has_no_opens=bool(offered_extensions(init[HEADER_BYTES:]) & KNOWS_NO_OPENS))
                connection.answer(init)
                reply = connection.take()
            stream.sendall(reply)
            serve_requests(stream, connection, self)
        except Exception:  # it must not end the other links
            if not self.is_over:
                _log.exception("files.link_failed")
        finally:
            self._lifeline.shutdown(socket.SHUT_RDWR)

    def _begin(self, *, has_no_opens: bool) -> ServedConnection:
        """The proxy of an older release needs a standing connection's rules, and so gets tables of its own."""
        site, ends = self._site, self._ends
        locks = Locks(board=ends.locks, home=site.home)
        root_fd = site.tables.nodes.root.fd
        root_fd, tables = (root_fd, site.tables) if has_no_opens else (os.dup(root_fd), None)
        self._session = session = ServerSession(
            root_fd, site.options, flush=site.flush_matters, locks=locks, order=ends.order, tables=tables
        )
        session.pause = self._pause
        session.offers = None if site.digests is None else ContentOffers(site.digests)
        session.inherited = ServedInheritance(ends.files, session.nodes)
        self._releases = serve_releases(ends.job_files, session)
        if self._has_undo_logs:
            self._undo = UndoRecorder(ends.undo, session, site.peers, self._undo_lock)
        return ServedConnection(session, undo=self._undo)

    def _close(self) -> None:
        for channel in (self._ends.undo.servers_end, self._ends.job_files.servers_end):
            channel.shutdown(socket.SHUT_RDWR)
        if self._releases is not None:
            self._releases.join()
        if self._undo is not None:
            self._undo.close()
        if self._session is not None:
            with self._site.peers.lock:
                self._session.close()


def _receive_init(stream: Stream) -> memoryview:
    message = memoryview(bytearray(_INIT_BYTES_MAX))
    _fill(stream, message[:HEADER_BYTES])
    length, opcode, *_ = HEADER.unpack(message)
    if opcode != Opcode.INIT or not HEADER_BYTES <= length <= len(message):
        raise OSError(errno.EPROTO, "the host's first request is no INIT")
    _fill(stream, message[HEADER_BYTES:length])
    return message[:length]


def _fill(stream: Stream, room: memoryview) -> None:
    while room:
        if not (count := stream.recv_into(room)):
            raise ConnectionResetError(errno.ECONNRESET, "the host has closed the connection")
        room = room[count:]
