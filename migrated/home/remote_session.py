"""Opens and closes a session with a host that has accepted a reservation: the link and the file server.

Used by both migrate out and migrate on.  Nothing here touches the original process.
"""

import asyncio
import contextlib
import os
from collections.abc import Coroutine
from functools import partial
from pathlib import Path
from typing import Any

from migrated.core.deleted_suffix import DELETED
from migrated.core.errors import ProcessGone
from migrated.core.reasons.losing import WhyLost
from migrated.home.fence import JobFence
from migrated.home.reconnect import dial_again, dial_files
from migrated.home.recovery.notices import announce_end_of_children
from migrated.home.state import HomeState, HostSession
from migrated.linux.credentials import Credentials
from migrated.linux.fork_child import fork_child
from migrated.linux.limits.notify_account import inotify_instance
from migrated.linux.resumable_stream import ResumableStream
from migrated.mfs.modes import ServerConfig, ServerMode
from migrated.mfs.mount_point import recorded_mount_point
from migrated.mfs.protocol.content_digests import DigestTable
from migrated.mfs.server.caching.lookup_prefetch import JAIL_PATHS
from migrated.mfs.server.caching.pausing_search import PausingSearch
from migrated.mfs.server.export import Export
from migrated.mfs.server.open_fd_access import Grants, uses_of
from migrated.mfs.server.server import serve
from migrated.mfs.server.standing.mapped_files import SearchingOrder
from migrated.mfs.server.undo.control import UndoControl
from migrated.mfs.server.undo.failed_writes import FailedWrites
from migrated.mfs.server.undo.fence import SOLE_JOB, FileFence
from migrated.probe.other_holders import identity
from migrated.probe.status import descendants, state_of
from migrated.probe.tree import Survey
from migrated.resources.interface.file_server import FileServerArguments, FileServerPart
from migrated.wire.link import connect
from migrated.wire.messages import Finish
from migrated.wire.offer import Reservation
from omprotocol.errors import MosixError

_POLL_S = 0.2


async def open_session(home: HomeState, reservation: Reservation) -> HostSession:
    """Connect to the guest shim.  Raises MosixError, such as PeerRefused; nothing stays open then."""
    _check_inotify(home.pid)
    destination, hello, ports = reservation.destination, reservation.hello, reservation.ports
    invalidations = SearchingOrder(mapped := PausingSearch())
    try:
        link = await connect(destination.address, ports.control, home.identity, destination.node, hello, invalidations)
    except BaseException:
        os.close(invalidations.tell)
        invalidations.close()
        raise
    session = HostSession(
        node=destination.node,
        link=link,
        destination=destination,
        migration_id=hello.migration_id,
        token=hello.token,
        invalidations=invalidations,
        control_port=ports.control,
        pages_port=ports.pages,
        files_port=ports.files,
        fence=JobFence(files := FileFence(), SOLE_JOB, home.pid),
        streamed=reservation.streamed,
        may_compress=reservation.may_compress,
    )
    session.mapped = mapped
    parts = [part for part in session.serving.enter(kind.serving(session) for kind in home.kinds) if part is not None]
    for_server = [end for part in parts for end in part.sockets]
    keep = {home.lock.fd, *invalidations.for_server, *(end.fileno() for end in for_server)}
    if (undo := _begin_undo_log(home)) is not None:
        session.undo, keep = undo, keep | undo.for_server
    session.failed_write = (failed := FailedWrites()).of(SOLE_JOB)
    serving = partial(_serve_files, home, session, parts, files, failed)
    session.file_server = server = fork_child("files", keep, serving)
    session.release_files = lambda wait=True: server.kill()
    if undo is not None:
        undo.forked()
    invalidations.server_pid = session.file_server_pid = session.file_server.pid
    for end in for_server:
        end.close()
    os.close(invalidations.tell)
    home.sessions = [*(other for other in home.sessions if other.is_open), session]
    return session


def _check_inotify(pid: int) -> None:
    """A file server without an instance ends, which fails the move too, but only after the freeze and with no cause."""
    try:
        os.close(inotify_instance())
    except OSError as error:
        text = f"Process {pid} stays where it is, since home could not tell it of changed files ({error.strerror})."
        raise MosixError("no-inotify", f"{text} Raise fs.inotify.max_user_instances at home.") from None


def _begin_undo_log(home: HomeState) -> UndoControl | None:
    """None if the job gets no recovery points."""
    if home.points.terms.is_on and not home.deputies:
        home.points.choose_terms(list(filter(None, map(_environment_of, home.tree.all_processes))))
    if not home.points.terms.is_on:
        return None
    undo = UndoControl(Path(home.spec.state_dir), recorded_mount_point(home.run_dir))
    undo.begin()
    return undo


def _environment_of(process: Survey) -> list[bytes]:
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # the freeze finds that it has ended
        return Path(f"/proc/{process.facts.pid}/environ").read_bytes().split(b"\0")
    return []


async def while_served[Answer](session: HostSession, waiting: Coroutine[Any, Any, Answer]) -> Answer:
    """Await `waiting`, which needs the body's files.  Raises MosixError as soon as the file server has ended."""
    task = asyncio.create_task(waiting, name="an answer that needs files")
    try:
        while not task.done():
            if session.file_server is not None and session.file_server.ended():
                raise MosixError("files-lost", "Its file server has ended; the process goes on where it is.")
            await asyncio.wait({task}, timeout=_POLL_S)
        return await task
    finally:
        task.cancel()


def file_server_of(home: HomeState) -> int | None:
    """The PID of the body's current file server; None if it has none."""
    session = home.session
    return None if session is None else session.file_server_pid


def close_session(home: HomeState, session: HostSession) -> None:
    """Drop the connections and the file server: from now on nothing of this epoch has any effect at home.

    A standing link and its file server go on for the other jobs.
    """
    if session.undo is not None:
        session.undo.holds.end(session.job)
    session.fence.close()
    if session.is_standing:
        session.link.close()
        session.release_files()
        return
    if session.file_server is not None:
        session.file_server.kill()
    if session.undo is not None:
        session.undo.close()
    session.serving.close()
    session.link.close()
    session.invalidations.close()


def end_killed_job(home: HomeState, session: HostSession) -> None:
    """The root's deputy has been killed, and no process of the job goes on: fence it, and have the host end it."""
    home.points.void(WhyLost.VOID_EFFECT(what="its end"))  # passes its held output on
    session.fence.close()
    session.link.post(Finish())
    session.release_files()  # its parent waits for that, and must not wait for a silent host
    has_deputies = any(state_of(pid) not in "ZX" for pid in home.originals.descendants.from_home)
    if has_deputies or (home.originals.is_root_killed and session.fence.may_have_orphans(home.description.usage)):
        announce_end_of_children(home)


def clear_directory(directory: Path) -> None:
    """Remove `directory` and the files in it, if it exists."""
    with contextlib.suppress(FileNotFoundError):
        for path in list(directory.iterdir()):
            path.unlink()
        os.rmdir(directory)


def _serve_files(
    home: HomeState, session: HostSession, parts: list[FileServerPart], fence: FileFence, failed: FailedWrites
) -> int:
    facts, where = home.tree.facts, (session.destination, session.files_port, home.identity, session.own_link)
    stream = ResumableStream(dial_files(*where), partial(dial_again, *where), leads=True)
    credentials = Credentials(*facts.file_ids, facts.groups)
    # Until it is frozen the process may open files and fork.  The first request arrives after the freeze.
    stream.wait_for_bytes()
    pids = [facts.pid]
    with contextlib.suppress(ProcessGone):  # the move reports that
        pids += descendants(facts.pid)
    dormant = home.tree.dormant_files
    in_use = [use for pid in pids for use in uses_of(pid) if not (dormant and identity(use.link) in dormant)]
    grants = Grants.collect(in_use, credentials.uid, credentials.gid, credentials.groups, file_server_of(home))
    paths = [use.path for use in in_use if not use.path.endswith(DELETED)]
    if session.undo is not None:
        session.undo.note_paths(paths)
    foretold = (*JAIL_PATHS, *dict.fromkeys(paths))
    options = ServerConfig(ServerMode.BODY, heartbeat_s=home.spec.lease_s / 2, foretold=foretold)
    arguments = FileServerArguments()
    for part in parts:
        arguments.update(part.arguments())
    # Export the whole file system even for a chrooted process: its copy gets its root directory from the images.
    serve(
        stream,
        Export(credentials=credentials),
        options,
        home.lock.effect,
        grants,
        news=session.invalidations,
        digests=DigestTable(Path(home.spec.run_dir)),
        undo=session.undo,
        fence=fence,
        failed_writes=failed,
        **arguments,
    )
    return 0
