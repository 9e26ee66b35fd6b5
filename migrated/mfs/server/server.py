"""The main loop of the file server, home's end of MFS.

One process serves one connection and handles its requests in order, so a slow disk delays only that guest. The guest
never gets more permissions than the server process has. Malformed input gets an error reply or ends the connection.
"""

import enum
import fcntl
import gc
import os
import resource
import select
import socket
import ssl
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from migrated.linux.buffers import buffer
from migrated.linux.resumable_stream import Stream, pending
from migrated.linux.syscalls import keeping_parent_death_signal
from migrated.mfs.modes import ServerConfig
from migrated.mfs.protocol.content_digests import DigestTable
from migrated.mfs.protocol.content_offers import ContentOffers
from migrated.mfs.protocol.fuse_structs import WireError
from migrated.mfs.protocol.fuse_wire import HEADER_BYTES, message_length
from migrated.mfs.protocol.invalidation_order import InvalidationOrder
from migrated.mfs.server import ops_directories
from migrated.mfs.server.directory_notices import DirectoryNotices
from migrated.mfs.server.dispatch import REQUESTS_AHEAD, ServedConnection
from migrated.mfs.server.export import Export
from migrated.mfs.server.heartbeat import ALIVE, Heartbeat
from migrated.mfs.server.impersonation import Impersonator
from migrated.mfs.server.locks import Locks
from migrated.mfs.server.open_fd_access import Grants
from migrated.mfs.server.session import ServerSession
from migrated.mfs.server.shared_descriptions import SharedDescription
from migrated.mfs.server.standing.inherited_files import InheritedFiles, ServedInheritance
from migrated.mfs.server.standing.job_files import JobFiles, serve_releases
from migrated.mfs.server.standing.lookup_journal import LookupJournal
from migrated.mfs.server.undo.control import UndoControl
from migrated.mfs.server.undo.failed_writes import FailedWrites
from migrated.mfs.server.undo.fence import FileFence
from migrated.mfs.server.undo.recorder import UndoRecorder

_TABLE_FDS: Final = 4096
"""Size to which the descriptor table is grown in advance. The kernel uses powers of two, at 8 bytes per entry."""
_NEW_OBJECTS_MAX: Final = 50_000
"""Allocations between garbage collections. It is high because nodes are long-lived and a listing creates a thousand."""
_EVENTS_PAUSE_S, _RESTING_PAUSE_S = 0.2, 6.4
"""After inotify has woken a standing server, it cannot do so again for this long. Otherwise every write of every job
would wake the servers of all hosts. While no job waits for a change, the pause doubles as long as events keep coming.
A flush, and a reply that could reveal a change, still read the events."""


class ServeEnd(enum.Enum):
    """Why `serve` returned."""

    GUEST_GONE = "the guest's node closed the connection"
    UNMOUNTED = "the guest's node unmounted the file system"
    BROKEN = "the guest's node sent something that is no FUSE request"


def serve(
    stream: Stream,
    view: Export,
    options: ServerConfig | None = None,
    before_change: Callable[[], None] | None = None,
    grants: Grants | None = None,
    locks: Locks | None = None,
    directory_notices: socket.socket | None = None,
    news: InvalidationOrder | None = None,
    common: Sequence[SharedDescription] = (),
    kernel_files: Sequence[int] = (),
    digests: DigestTable | None = None,
    inherited: InheritedFiles | None = None,
    undo: UndoControl | None = None,
    job_files: JobFiles | None = None,
    closed_files: socket.socket | None = None,
    lookups: LookupJournal | None = None,
    fence: FileFence | None = None,
    failed_writes: FailedWrites | None = None,
) -> ServeEnd:
    """Serve the guest at the other end of `stream` until it is gone. Blocks, and needs its own single-threaded process.

    The process permanently takes on the user and root of `view`, with /proc/self/fd as its working directory. `stream`
    is blocking and stays open. Raises OSError or MosixError if the export cannot be entered, or the mode needs an
    inotify instance and gets none.

    * `before_change` is called before each request that can modify anything at home.
    * `grants` are files that the user may open despite their permissions.
    * `locks` holds the guest's locks; None leaves locking to the host's kernel.
    * `kernel_files` are open files of sysfs or a cgroup, to be served in KERNEL_DIRECTORY.
    * `digests` lets the host read equal system files from its own disk (see content_offers).
    * `undo` lets the shim take back the guest's changes (see undo/recorder).
    * `fence` lets the shim end the service of a job.
    * `failed_writes` tells the shim of a job that has lost a write. The fence is closed for it at once.
    * `job_files` lets the placer close the files of one job (see standing/job_files).
    * `closed_files` lends the files that the guest has open for writing on arrival, and is told of their close.
    * `lookups` lets a compiler jail get the names that others have looked up (see standing/pushes).
    * For `directory_notices`, `news`, `common` and `inherited`, see the modules directory_notices,
      invalidation_order, shared_descriptions and inherited_files.
    """
    options = options or ServerConfig()
    _make_room_for_descriptors(stream.fileno())
    gc.freeze()  # otherwise a collection would copy every page shared with the parent
    gc.set_threshold(_NEW_OBJECTS_MAX)
    with keeping_parent_death_signal():
        root_fd, flush_matters = view.enter()
    asker = None if view.for_everybody is None else Impersonator(view.for_everybody)
    stream.settimeout(None)
    if stream.family in (socket.AF_INET, socket.AF_INET6):
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    session = ServerSession(root_fd, options, flush=flush_matters, asker=asker, locks=locks)
    session.common = {file.key: file for file in common}
    session.closed_files, session.lookups = closed_files, lookups
    session.add_kernel_files(kernel_files)
    if grants is not None:
        session.nodes.grants = grants
    if digests is not None:
        session.offers = ContentOffers(digests)
    if inherited is not None:
        session.inherited = ServedInheritance(inherited, session.nodes)
    if directory_notices is not None:
        session.directory_notices = DirectoryNotices(directory_notices, session.nodes)
        if session.watch is not None:
            session.watch.removed.look_up = session.directory_notices.tell_removed
    if news is not None and session.watch is not None:
        session.watch.keep(news)
    if job_files is not None:
        serve_releases(job_files, session)
    fence = fence or FileFence()
    if failed_writes is not None:
        session.write_failed = partial(_give_up, failed_writes, fence)
    recorder = None if undo is None else UndoRecorder(undo, session, fence)
    try:
        with Heartbeat(stream, options.heartbeat_s) as heartbeat:
            return _loop(stream, ServedConnection(session, before_change, recorder, fence), heartbeat)
    finally:
        session.close()


def _give_up(failed_writes: FailedWrites, fence: FileFence, job: int, error: int) -> None:
    """The job's next request could be the rename that puts the incomplete file in place of a good one."""
    failed_writes.add(job, error)
    fence.cut(job)


def _loop(stream: Stream, connection: ServedConnection, heartbeat: Heartbeat) -> ServeEnd:
    lock = heartbeat.stream_lock
    window = buffer(REQUESTS_AHEAD * connection.max_message)
    filled = 0
    poller = _Poller(stream, connection.session)
    try:
        while True:
            while late := connection.late():
                stream.sendall(late)
            if connection.session.walk.next is not None and not (filled or poller.poll(0)):
                heartbeat.served += 1
                lock.release()
                try:
                    ops_directories.prefetch_listing(connection.session)
                finally:
                    lock.acquire()
                continue
            if (count := _receive_request(stream, connection, poller, window[filled:])) == 0:
                return ServeEnd.GUEST_GONE
            filled += count
            start = 0
            while filled - start >= HEADER_BYTES:
                length = message_length(window, start)
                if not HEADER_BYTES <= length <= connection.max_message:
                    return ServeEnd.BROKEN
                if start and filled - start < length:
                    break
                while filled < length:  # the rest of a long request is on its way, one TLS record at a time
                    if (count := stream.recv_into(window[filled:])) == 0:
                        return ServeEnd.GUEST_GONE
                    filled += count
                heartbeat.served += 1
                lock.release()
                try:
                    connection.answer(window[start : start + length])
                finally:
                    lock.acquire()
                start += length
                if connection.full:
                    stream.sendall(connection.take())
            replies = connection.take()
            if len(replies):
                stream.sendall(replies)
            if connection.ended:
                return ServeEnd.UNMOUNTED
            if start:
                rest = filled - start
                window[:rest] = window[start:filled]
                filled = rest
    except WireError:
        return ServeEnd.BROKEN
    except OSError:
        return ServeEnd.GUEST_GONE


class _Poller:
    """Waits for the stream and for the session's other descriptors."""

    def __init__(self, stream: Stream, session: ServerSession) -> None:
        self._poller = _poller(stream, session)
        self._pausing_fd = session.watch.fd if session.watch is not None and session.options.is_standing else -1
        self._leases = session.standing_leases
        self._is_paused, self._paused_s, self._pause_s = False, 0.0, _EVENTS_PAUSE_S

    def poll(self, timeout_s: float | None) -> list[tuple[int, int]]:
        if self._is_paused:
            if self._leases is not None and not self._leases.is_resting():
                self._pause_s = _EVENTS_PAUSE_S
            if (left_s := self._paused_s + self._pause_s - time.monotonic()) > 0:
                timeout_s = left_s if timeout_s is None else min(timeout_s, left_s)
            else:
                self._is_paused = False
                self._poller.register(self._pausing_fd, select.POLLIN)
        events = self._poller.poll(timeout_s and timeout_s * 1e3 + 1)
        if (self._pausing_fd, select.POLLIN) in events:
            keep_coming = (now := time.monotonic()) < self._paused_s + 2 * self._pause_s
            self._pause_s = min(2 * self._pause_s, _RESTING_PAUSE_S) if keep_coming else _EVENTS_PAUSE_S
            self._is_paused, self._paused_s = True, now
            self._poller.unregister(self._pausing_fd)
        return events

    def unregister(self, fd: int) -> None:
        self._poller.unregister(fd)


def _poller(stream: Stream, session: ServerSession) -> select.poll:
    watch, locks, directory_notices = session.watch, session.locks, session.directory_notices
    poller = select.poll()
    poller.register(stream, select.POLLIN | select.POLLRDHUP)
    if watch is not None:
        poller.register(watch.fd, select.POLLIN)
        if watch.order is not None:
            poller.register(watch.order.asked, select.POLLIN)
    elif session.dir_leases is not None:
        poller.register(session.dir_leases.table.fd, select.POLLIN)
    if locks is not None and locks.desk is not None:
        poller.register(locks.desk, select.POLLIN)
    if directory_notices is not None:
        poller.register(directory_notices.channel, select.POLLIN)
    if session.inherited is not None:
        poller.register(session.inherited.channel, select.POLLIN)
    return poller


def _receive_request(stream: Stream, connection: ServedConnection, poller: _Poller, room: memoryview) -> int:
    """Receive the next bytes; 0 at the end. Meanwhile, send invalidations, deferred replies and heartbeats."""
    watch, locks, directory_notices = (
        connection.session.watch,
        connection.session.locks,
        connection.session.directory_notices,
    )
    interval_s, rosters = connection.session.options.heartbeat_s, connection.session.dir_leases
    sent_at, stream_fd = time.monotonic(), stream.fileno()
    while not pending(stream):
        if watch is not None and directory_notices is not None:
            directory_notices.tell_renamed(watch.take_renamed())
        waits_s = [] if locks is None or not locks.waiting else [interval_s, locks.wait_s()]
        timeout_s = (watch or connection.session.attr_leases).wait_s(time.monotonic())
        if waits_s:
            timeout_s = min(one for one in (*waits_s, timeout_s) if one is not None)
        events = poller.poll(timeout_s)
        if events == [(stream_fd, select.POLLIN)] and not waits_s:
            break
        ready = dict(events)
        if watch is not None and watch.order is not None and watch.order.asked in ready:
            watch.answer(watch.order, connection.before_flush)
        elif watch is not None and watch.fd in ready:
            watch.poll()
        elif rosters is not None and rosters.table.fd in ready:
            rosters.table.poll()
        if directory_notices is not None and directory_notices.channel.fileno() in ready:
            directory_notices.poll()
        if (inherited := connection.session.inherited) is not None and inherited.channel.fileno() in ready:
            inherited.poll()
            if inherited.is_over:
                poller.unregister(inherited.channel.fileno())
        late = connection.late()
        if not late and waits_s and time.monotonic() - sent_at >= interval_s:
            late = ALIVE  # otherwise the host would take the outstanding reply for a hang
        if late:
            stream.sendall(late)
            sent_at = time.monotonic()
        if stream_fd in ready and (count := _receive_if_any(stream, room)) is not None:
            return count
    return stream.recv_into(room)


def _receive_if_any(stream: Stream, room: memoryview) -> int | None:
    """Receive without waiting for data. A stream that was readable because it broke may have none after it resumes."""
    stream.settimeout(0)
    try:
        return stream.recv_into(room)
    except BlockingIOError, ssl.SSLWantReadError:
        return None
    finally:
        stream.settimeout(None)


def _make_room_for_descriptors(any_fd: int) -> None:
    """Raise the descriptor limit and grow the table now. With a second thread, each doubling takes 15 ms or more."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    os.close(fcntl.fcntl(any_fd, fcntl.F_DUPFD_CLOEXEC, min(hard, _TABLE_FDS) // 2))
