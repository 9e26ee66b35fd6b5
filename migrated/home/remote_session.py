"""Opening a place for a body that is booked at a node: the connections, the file server.

Shared by the first departure and by going on from guest to guest.  Nothing here touches the original.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import time
from collections.abc import Coroutine
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

from migrated.core.deleted_suffix import DELETED
from migrated.deputy.file_locks import read_file_locks
from migrated.home.reconnect import dial_again
from migrated.home.reservation import Booking
from migrated.home.state import Destination, HomeState, Residence
from migrated.jail.guest_records import read_guests
from migrated.linux.credentials import Credentials, acting_as
from migrated.linux.fork_child import Child, fork_child
from migrated.linux.resumable_stream import ResumableStream
from migrated.mfs.dfsa.identical import fingerprints
from migrated.mfs.protocol.invalidation_order import NewsOrder
from migrated.mfs.server.export import View
from migrated.mfs.server.inotify_backlog import OldEvents
from migrated.mfs.server.lookup_prefetch import NAMES_OF_A_JAIL
from migrated.mfs.server.open_fd_access import Grants, uses_of
from migrated.mfs.server.server import serve
from migrated.mfs.server.session import ServerOptions
from migrated.probe.status import descendants
from migrated.resources.files.renamed import Names, names_held, names_served
from migrated.resources.locks.home import HomeLocks
from migrated.resources.unix.connect_home import HomeDoors
from migrated.wire.link import connect
from migrated.wire.messages import Hello
from migrated.wire.tls_streams import dial, notice_outages
from omprotocol.errors import MosixError

_LOOK_S, _LOCK_LOOK_S = 0.2, 0.005
_Answer = TypeVar("_Answer")


async def open_residence(shim: HomeState, booking: Booking) -> Residence:
    """Connect to the guest shim.  Raises PeerUnreachable, PeerRefused; nothing stays open then."""
    destination, hello, ports = booking.destination, booking.hello, booking.ports
    news = NewsOrder(ServerOptions().attr_timeout_s)
    try:
        link = await connect(destination.address, ports.control, shim.identity, destination.node, hello, news)
    except BaseException:
        os.close(news.tell)
        news.close()
        raise
    server: Child | None = None
    locks: HomeLocks | None = None
    ours: socket.socket | None = None
    if booking.root == "mfs":
        locks = HomeLocks(lambda: shim.hollows, shim.claim.effect)
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        keep = {shim.claim.fd, locks.server_end.fileno(), theirs.fileno(), news.asked, news.tell}
        job = partial(_serve_files, shim, destination, ports.files, hello, locks, theirs, news)
        server = fork_child("files", keep, job)
        news.server_pid = server.pid
        locks.server_end.close()
        theirs.close()
    os.close(news.tell)
    residence = Residence(
        destination=destination,
        migration_id=hello.migration_id,
        token=hello.token,
        user=shim.user,
        link=link,
        news=news,
        file_server=server,
        locks=locks,
        control_port=ports.control,
        pages_port=ports.pages,
        files_port=ports.files,
        streamed=booking.streamed,
        doors=HomeDoors(ours, link.post),
    )
    shim.residences = [*(other for other in shim.residences if other.is_open), residence]
    return residence


async def while_served(residence: Residence, waiting: Coroutine[Any, Any, _Answer]) -> _Answer:
    """The result of `waiting`, which depends on the body's files; MosixError as soon as nobody serves them."""
    task = asyncio.create_task(waiting, name="an answer that needs files")
    try:
        while not task.done():
            if residence.file_server is not None and residence.file_server.ended():
                raise MosixError("files-lost", "Its file server has ended; the process goes on where it is.")
            await asyncio.wait({task}, timeout=_LOOK_S)
        return await task
    finally:
        task.cancel()


def file_server_of(shim: HomeState) -> int | None:
    """PID of the process that serves the body's files now; None before it has left."""
    residence = shim.residence
    return residence.file_server.pid if residence is not None and residence.file_server is not None else None


def names_in_use(shim: HomeState) -> Names:
    """Those of home's files that a family which has left has open or mapped.  Raises OSError."""
    server = file_server_of(shim)
    return names_held(_bodies_here(shim)) if server is None else names_served(server)


def has_locked_here(shim: HomeState) -> bool:
    """Whether a body that lives behind its deputy holds a lock, which it has from home's kernel itself."""
    return any(any(read_file_locks(pid)) for pid in _bodies_here(shim))


async def until_unlocked(shim: HomeState, timeout_s: float) -> bool:
    """Wait until the body holds no lock that it has taken since it left; False when it did not come to that."""
    if shim.residence is not None and shim.residence.locks is not None:
        return await shim.residence.locks.none_taken_away(timeout_s)
    deadline = time.monotonic() + timeout_s
    while has_locked_here(shim):
        if time.monotonic() > deadline:
            return False
        await asyncio.sleep(_LOCK_LOOK_S)
    return True


def close_residence(residence: Residence) -> None:
    """Drop the connections and the file server: from now on nothing of this epoch has any effect at home."""
    if residence.file_server is not None:
        residence.file_server.kill()
    while residence.ghosts:
        # Only a restore that was cut off has left them.  Their paths are another node's word.
        with contextlib.suppress(OSError), acting_as(residence.user):
            os.rmdir(residence.ghosts.pop())
    if residence.locks is not None:
        residence.locks.close()
    residence.doors.close()
    residence.link.close()
    residence.news.close()


def clear_directory(directory: Path) -> None:
    """Remove `directory` with its files; quiet when there is nothing."""
    with contextlib.suppress(FileNotFoundError):
        for path in list(directory.iterdir()):
            path.unlink()
        os.rmdir(directory)


def _serve_files(
    shim: HomeState,
    destination: Destination,
    port: int,
    hello: Hello,
    locks: HomeLocks,
    doors: socket.socket,
    news: NewsOrder,
) -> int:
    assert shim.survey is not None
    facts = shim.survey.facts
    connection = notice_outages(dial(destination.address, port, shim.identity, destination.node, hello))
    stream = ResumableStream(connection, partial(dial_again, destination, port, shim.identity, hello), leads=True)
    whose = Credentials(*facts.file_ids, facts.groups)
    # It opens files and has children until it is frozen; the first request comes after that.
    stream.wait_for_bytes()
    at_home = [facts.pid, *descendants(facts.pid)]
    family = [*at_home, *_bodies_here(shim)]
    in_use = [use for pid in family for use in uses_of(pid)]
    grants = Grants.collect(in_use, whose.uid, whose.gid, whose.groups, file_server_of(shim))
    local = tuple(f"{directory}/" for directory in fingerprints(Path(shim.spec.run_dir)))  # most likely there as well
    paths = [use.path for use in in_use if not (use.path.startswith(local) or use.path.endswith(DELETED))]
    foretold = (*NAMES_OF_A_JAIL, *dict.fromkeys(paths))
    options = ServerOptions(heartbeat_s=shim.spec.lease_s / 2, watch=True, foretold=foretold, ahead=True)
    effect, common = shim.claim.effect, shim.files.for_server()
    # All of the tree, also for a process with another root: its copy gets that from its images.
    view, old_events = View(credentials=whose), OldEvents.take(at_home, is_news=family == at_home)
    serve(stream, view, options, effect, grants, locks.for_server(), doors, news, common, old_events)
    return 0


def _bodies_here(shim: HomeState) -> list[int]:
    """The processes that live at home behind their deputies: nobody serves their files, they have opened them here."""
    residence = shim.residence
    if residence is None or residence.file_server is not None:
        return []
    guests = read_guests(Path(shim.spec.run_dir))
    bodies = [guest.host_pid for guest in guests if guest.migration_id == residence.migration_id]
    return [pid for body in bodies for pid in (body, *descendants(body))]
