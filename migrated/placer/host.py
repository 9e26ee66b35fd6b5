"""The placer's connection with one standing jail: the link, the lease and the file server, shared by all its jobs.

If the link ends, its jobs are recovered or lost.  An idle one is closed, and the standing jail then goes away.
"""

import asyncio
import contextlib
import itertools
import logging
import os
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from migrated.core.lease import HomeLease
from migrated.core.recall import Cause
from migrated.home.dispatch import GuestFailed
from migrated.home.fence import JobFence
from migrated.home.reconnect import dial_again, dial_files, restore_link
from migrated.home.state import HostSession
from migrated.linux.clock import now, uptimes_ns
from migrated.linux.credentials import Credentials
from migrated.linux.fork_child import fork_child
from migrated.linux.resumable_stream import ResumableStream
from migrated.mfs.modes import ServerConfig, ServerMode
from migrated.mfs.mount_point import before_leaving_home, recorded_mount_point
from migrated.mfs.protocol.content_digests import DigestTable
from migrated.mfs.protocol.job_slots import JOB_SLOTS
from migrated.mfs.protocol.lock_shared_page import SharedLockPage
from migrated.mfs.server.export import Export
from migrated.mfs.server.locks import Locks
from migrated.mfs.server.mount_watch import MountWatch
from migrated.mfs.server.server import serve
from migrated.mfs.server.standing.inherited_files import InheritedFiles
from migrated.mfs.server.standing.job_files import JobFiles
from migrated.mfs.server.standing.lookup_journal import LookupJournal
from migrated.mfs.server.standing.mapped_files import MappedForWriting
from migrated.mfs.server.standing.order import CompilerOrder, StandingOrder
from migrated.mfs.server.undo.control import UndoControl
from migrated.mfs.server.undo.failed_writes import FailedWrites
from migrated.mfs.server.undo.fence import FileFence
from migrated.placer.lock_router import LockRouter
from migrated.registry.table import PLACER_SIDES
from migrated.wire.job_link import JobLinks
from migrated.wire.link import Link, LinkLost, connect
from migrated.wire.messages import BadMessage, Failed, LeaseGranted, LeaseRequest, Message, Prepare
from migrated.wire.offer import Reservation
from migrated.wire.placement_messages import (
    HOMES_TMP,
    BuildJail,
    JailBuilt,
    NewDirectoryName,
    StartJob,
    enclose,
)
from migrated.wire.requests import Destination, ShutOutRequest
from migrated.wire.standing_offer import reserve_standing
from migrated.wire.standing_requests import PlacerSpec
from omprotocol.errors import EXIT_TIMEOUT, MosixError
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
IDLE_S: Final = 60.0
COMPILER_IDLE_S: Final = 900.0
"""A compiler jail waits so long for the next build, which then finds its programs and headers cached."""
_KEEPS_FILES_S: Final = 0.5
"""For how long after its last job the file server keeps files open, and so their file systems busy."""
_BUILD_TIMEOUT_S: Final = scaled(30.0)
_RECOVERIES_TIMEOUT_S, _RECOVERIES_POLL_S = scaled(600.0), 0.25
_DOMAIN_NAME: Final = Path("/proc/sys/kernel/domainname")


class StandingHost:
    """One jail on a host.  Make it with `open`, and then call `run` and `close`."""

    def __init__(
        self,
        spec: PlacerSpec,
        reservation: Reservation,
        link: Link,
        order: StandingOrder,
        lookups: LookupJournal,
        *,
        for_compilers: bool,
    ) -> None:
        self.for_compilers = for_compilers
        self.is_retired = False
        """It was built under other settings."""
        self.node, self.migration_id = reservation.destination.node, reservation.hello.migration_id
        self.lease = HomeLease(now(), spec.lease_s, spec.grace_s)
        self.files = InheritedFiles()
        self._job_files, self._fence, self._failed_writes = JobFiles(), FileFence(), FailedWrites()
        self.on_lease: set[Callable[[], None]] = set()
        """For each running job, the function that passes its changed settings on."""
        self.recalls: set[Callable[[Cause], None]] = set()
        """For each running job, the function that recalls it."""
        self._mfs = recorded_mount_point(Path(spec.run_dir))
        self.undo = UndoControl(Path(spec.state_dir), self._mfs)
        self._pages_lock = asyncio.Lock()
        self._spec, self._reservation, self._link, self._order = spec, reservation, link, order
        self._links = JobLinks(link)
        self._numbers = itertools.count(1)
        self._jobs: set[int] = set()
        """Their slots in the table of undo logs.  A job needs its slot again for each new point."""
        self._used_at = now()
        self._why_closed = ""
        self._locks, self.lock_router = SharedLockPage(), LockRouter()
        self._mounts = MountWatch()
        self._has_old_mounts = False
        sockets = self._job_files.servers_end, self.lock_router.channel.server_end
        keep = {*order.for_server, *self.files.for_server, *self.undo.for_server, *(one.fileno() for one in sockets)}
        self._server = fork_child("files", keep, partial(self._serve_files, lookups))
        order.server_pid = self._server.pid
        self.undo.forked()
        for one in sockets:
            one.close()
        loop = asyncio.get_running_loop()
        loop.add_reader(self._mounts, self._follow_mounts)
        loop.add_reader(order.renames, self._tell_renamed)

    @classmethod
    async def open(
        cls,
        spec: PlacerSpec,
        destination: Destination,
        mapped: MappedForWriting,
        lookups: LookupJournal,
        *,
        for_compilers: bool,
    ) -> StandingHost:
        """Return when `destination` has built a standing jail.  Raises MosixError, OSError; nothing stays open then."""
        await before_leaving_home(Path(spec.run_dir))
        reservation = await reserve_standing(spec, destination)
        order = (CompilerOrder if for_compilers else StandingOrder)(mapped)
        link = None
        try:
            where = destination.address, reservation.ports.control, spec.identity, destination.node
            link = await connect(*where, reservation.hello, order)
            host = cls(spec, reservation, link, order, lookups, for_compilers=for_compilers)
        except BaseException:
            if link is not None:
                link.close()
            order.close()
            raise
        finally:
            os.close(order.tell)
        try:
            await host._build()
        except BaseException:
            host._close()
            raise
        return host

    async def _build(self) -> None:
        spec, shared = self._spec, Prepare({}, [])
        for side in PLACER_SIDES:
            side.describe_jail(shared, Path(spec.run_dir))
        names = os.uname().nodename, _DOMAIN_NAME.read_text().removesuffix("\n")
        order = BuildJail(*names, uptimes_ns(), spec.lease_s, spec.grace_s, enclose(shared), self._mfs)
        if self.for_compilers:
            order.for_compilers, order.temporaries = True, _link_to_tmp(Path(spec.run_dir))
        try:
            async with asyncio.timeout(_BUILD_TIMEOUT_S):
                await self._link.send(order)
                answer = await self._link.receive(self._take)
        except TimeoutError:
            text = f"Node {self.node} has not built a standing jail within {_BUILD_TIMEOUT_S:g} s"
            raise MosixError("timeout", f"{text}; no program starts there.", EXIT_TIMEOUT) from None
        if isinstance(answer, Failed):
            raise GuestFailed(answer)
        if not isinstance(answer, JailBuilt):
            raise BadMessage(f"{type(answer).__name__} out of turn")
        self.lease.answered(now())
        there, port = self._reservation.destination, self._reservation.ports.control
        self._link.survive_outages(partial(restore_link, self._link, there, port, spec.identity, self.lease, 0))

    @property
    def takes_jobs(self) -> bool:
        """Whether a job is likely to start there now."""
        is_linked = self._link.is_connected and not self._link.is_closed and not self.lease.has_lapsed(now())
        return is_linked and not self._server.ended() and not self._has_old_mounts and not self.is_retired

    async def run(self) -> None:
        """Serve the link until it ends, and then tell its jobs.  Never raises."""
        try:
            why = f"{type(await self._link.receive(self._take)).__name__} came out of turn"
        except LinkLost as error:
            why = error.why
        except Exception as error:  # BadMessage, or a bug that must not end the jobs on other hosts
            _log.exception("placer.link_failed", extra={"node": self.node})
            why = str(error)
        self._link.close()
        self._links.end(self._why_closed or why)

    async def close(self) -> None:
        """After `run`: keep the file server until each job is recovered or has lost its point, and then end it."""
        deadline_s = now() + self.lease.kept_for_s(now()) + _RECOVERIES_TIMEOUT_S  # one may wait for its user
        try:
            while self.undo.table.jobs() and not self._server.ended() and now() < deadline_s:
                await asyncio.sleep(_RECOVERIES_POLL_S)
        finally:
            self._close()

    def poll(self, *, awaits_builds: bool) -> None:
        """End the link if it is idle, or can serve no job any more."""
        idle_s = COMPILER_IDLE_S if self.for_compilers and awaits_builds else IDLE_S
        if self._server.ended():
            self._end("its file server has ended")
        elif self.lease.certainly_gone(now()):
            self._end("no sign of life")
        elif not self._jobs and (now() > self._used_at + idle_s or not self.takes_jobs):
            self._end("it is idle")
        elif not self._jobs and now() > self._used_at + _KEEPS_FILES_S:
            self._order.idle()

    def shut_out(self, request: ShutOutRequest) -> None:
        """End the link if the request names this host."""
        if request.covers(self.node, self._reservation.destination.node_id):
            for job in self._links.by_job:
                self._fence.close(job)
            self._end("it has been removed from the cluster")

    def new_session(self, pid: int) -> HostSession:
        """The session of a new job, whose root is `pid`.  The caller must call `end_session`."""
        number, reservation = next(one for one in self._numbers if one % JOB_SLOTS not in self._jobs), self._reservation
        self._jobs.add(number % JOB_SLOTS)
        session = HostSession(
            node=self.node,
            link=self._links.open(number),
            may_compress=self._spec.compress_memory,
            destination=reservation.destination,
            migration_id=self.migration_id,
            token=reservation.hello.token,
            invalidations=self._order,
            control_port=reservation.ports.control,
            pages_port=reservation.ports.pages,
            files_port=reservation.ports.files,
            fence=JobFence(self._fence, number, pid),
            is_standing=True,
            job=number,
            pages_lock=self._pages_lock,
        )
        session.file_server_pid, session.shared_locks = self._server.pid, self._locks
        session.failed_write = self._failed_writes.of(number)
        session.release_files = partial(self._job_files.release, number)
        return session

    def end_session(self, session: HostSession) -> None:
        """The job is over there.  Its body is killed if it still exists."""
        session.fence.close()
        session.link.close()
        self.undo.end(session.job)
        if self.for_compilers:  # its host may never close them
            session.release_files(wait=False)
        self._jobs.remove(session.job % JOB_SLOTS)
        self._used_at = now()
        if not self._jobs:
            self._order.rest()

    def start(self, order: StartJob) -> None:
        """Send `order` as soon as the host can see all that has happened to home's files.  Raises LinkLost."""
        if self._link.is_closed:
            raise LinkLost("it is closed")
        self._follow_mounts()
        if self._has_old_mounts:
            raise LinkLost("its file server has missed a mount or unmount")
        self._order.check_everything()
        self._link.post(order)

    def _follow_mounts(self) -> None:
        """Have the host see a change of home's mounts.  If it cannot, end the link as soon as its jobs are at home."""
        if not self._mounts.take_change() or self._has_old_mounts:
            return
        if self._jobs:
            self._order.check_everything()
        with contextlib.suppress(OSError):  # the server has ended, which `poll` finds
            self._has_old_mounts = self._mounts.has_missed_any(self._server.pid)
        for recall in self.recalls if self._has_old_mounts else ():
            recall(Cause.MOUNTS)

    def _tell_renamed(self) -> None:
        for path in self._order.take_renamed():
            self._link.announce()
            self._link.post(NewDirectoryName(path))

    def _take(self, message: Message) -> bool:
        if not isinstance(message, LeaseRequest):
            return self._links.deliver(message)
        self.lease.answered(now())
        if message.number:
            self._link.post(LeaseGranted(message.number))
            for send_settings in self.on_lease:
                send_settings()
        return True

    def _end(self, why: str) -> None:
        self._why_closed = self._why_closed or why
        self._link.close()

    def _close(self) -> None:
        loop = asyncio.get_running_loop()
        loop.remove_reader(self._order.renames)
        loop.remove_reader(self._mounts)
        self._mounts.close()
        self._server.kill()
        self._link.close()
        self._order.close()
        self.files.close()
        self._job_files.close()
        self.lock_router.channel.close()
        self.undo.close()

    def _serve_files(self, lookups: LookupJournal) -> int:
        spec, reservation = self._spec, self._reservation
        where = reservation.destination, reservation.ports.files, spec.identity, self._link
        serve(
            ResumableStream(dial_files(*where), partial(dial_again, *where), leads=True),
            Export(credentials=Credentials(spec.owner.uid, spec.owner.gid, spec.owner.groups)),
            ServerConfig(
                ServerMode.COMPILER if self.for_compilers else ServerMode.STANDING, heartbeat_s=spec.lease_s / 2
            ),
            locks=Locks(self.lock_router.channel.server_end, self._locks, os.open("/", os.O_PATH | os.O_CLOEXEC)),
            news=self._order,
            digests=DigestTable(Path(spec.run_dir)),
            inherited=self.files,
            job_files=self._job_files,
            undo=self.undo if spec.recovery.is_on else None,
            lookups=lookups,
            fence=self._fence,
            failed_writes=self._failed_writes,
        )
        return 0


def _link_to_tmp(run_dir: Path) -> str:
    """Make the TMPDIR of the jobs in compiler jails (see guest/standing/temporaries.py).  Raises OSError."""
    link = run_dir / "compilers" / "tmp"
    link.parent.mkdir(exist_ok=True)
    link.parent.chmod(0o755)
    with contextlib.suppress(FileExistsError):
        link.symlink_to(HOMES_TMP)
    return str(link.parent.resolve() / link.name)
