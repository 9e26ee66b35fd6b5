"""The standing shim: builds one standing jail, keeps its lease, and starts a job for each order of home.

When the lease lapses, all jobs are frozen and none starts.  When the link ends, all are killed.
"""

import asyncio
import contextlib
import errno
import logging
import os
import socket
from collections.abc import Callable
from functools import partial
from pathlib import Path

from migrated.catch.description import JobOwner
from migrated.core.errors import ProcessGone
from migrated.core.lease import GuestLease, LeaseAction
from migrated.core.reasons.placing import NotPlaced
from migrated.core.recall import Cause
from migrated.guest.connections import CONNECT_TIMEOUT_S, until_given_up
from migrated.guest.covers.cluster_mount import ClusterMount
from migrated.guest.covers.kernel_mounts import KernelMounts, proc_covers
from migrated.guest.covers.recall_mount import RecallMount
from migrated.guest.lease import LeaseKeeper
from migrated.guest.migrate_in import in_background, until_hung_up
from migrated.guest.root import GuestRoot
from migrated.guest.standing.admitted_account import AdmittedAccount
from migrated.guest.standing.job import JobSite, StandingJob
from migrated.guest.standing.temporaries import JailTemporaries
from migrated.jail.guest_records import GuestSpec
from migrated.jail.served_paths import with_ancestor
from migrated.jail.standing.standing_jail import StandingJail, StandingJailSpec
from migrated.linux.clock import now, uptimes_ns
from migrated.linux.poll import readable
from migrated.mfs.client.held_requests import HeldRequests
from migrated.mfs.mount_point import mounted_here, recorded_mount_point, recorded_settings, until_mounted
from migrated.mfs.path_lookups import PathLookups
from migrated.probe.maps import read_status
from migrated.probe.progress import unless_stalled
from migrated.registry.table import NOT_FOR_COMPILERS, RESOURCES
from migrated.resources.interface.standing_site import JobSides, StandingSite
from migrated.wire.job_link import JobLinks
from migrated.wire.link import Link, LinkLost
from migrated.wire.messages import BadMessage, Failed, LeaseGranted, Message
from migrated.wire.placed_records import StandingRecords
from migrated.wire.placement_messages import BuildJail, JailBuilt, NewDirectoryName, StartJob, enclosed_prepare
from omprotocol.errors import MosixError
from omprotocol.paths import Paths
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
_CLOSE_TIMEOUT_S = scaled(3.0)
_LOOK_AGAIN_S = 0.5


class StandingShim:
    """Serves the placed jobs of `owner` from one home.  `pages`: the listener of its port for pages."""

    def __init__(
        self,
        spec: GuestSpec,
        owner: JobOwner,
        account: AdmittedAccount,
        link: Link,
        root: GuestRoot,
        records: StandingRecords,
        pages: socket.socket,
    ) -> None:
        self._spec = spec
        self._owner, self._account = owner, account
        self._link = link
        assert root.jobs is not None
        self._root, self._numbers = root, root.jobs
        self._temporaries: JailTemporaries | None = None
        self._records = records
        self._pages = pages
        self._links = JobLinks(link)
        self._jobs: dict[StandingJob, asyncio.Task[None]] = {}
        self._hpc = RecallMount(partial(self._enter_mount, Cause.HPC_TREE))
        self._mfs = ClusterMount(lambda cause: partial(self._enter_mount, cause))
        self._kernel = KernelMounts(partial(self._enter_mount, Cause.SYSTEM_CALL))
        self._may_have_mfs = False
        self._has_mfs = False
        self._mfs_settings = recorded_settings(Path(spec.run_dir))
        self._shared: StandingSite | None = None
        self._kinds: list[JobSides] = []
        self._jail: StandingJail | None = None

    async def run(self) -> None:
        """Serve from home's first message until the link ends, and then clean up."""
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT_S):
                order = await self._link.receive()
            if not isinstance(order, BuildJail):
                raise BadMessage(f"{type(order).__name__} out of turn")
            if (jail := await self._build(order)) is not None:
                await self._serve(jail, GuestLease(now(), order.lease_s, order.grace_s))
        except (MosixError, OSError, TimeoutError) as error:
            level = logging.DEBUG if isinstance(error, LinkLost) and not self._jobs else logging.WARNING
            _log.log(level, "standing.home_lost", extra={"home": self._spec.home, "why": str(error)})
        finally:
            await self._clean_up()
            await self._link.finish(_CLOSE_TIMEOUT_S)

    async def _build(self, order: BuildJail) -> StandingJail | None:
        """Build the jail.  If that fails, tell home and return None."""
        run_dir, here_ns = Path(self._spec.run_dir), uptimes_ns()
        self._may_have_mfs = bool(order.mfs_at_home) and order.mfs_at_home == recorded_mount_point(run_dir)
        spec = StandingJailSpec(
            mid=self._spec.migration_id,
            work_dir=str(self._records.directory / "jail"),
            owner=self._owner,
            hostname=order.hostname,
            domainname=order.domainname,
            clocks_ahead_ns=(order.clocks_ns[0] - here_ns[0], order.clocks_ns[1] - here_ns[1]),
            mfs=await until_mounted(run_dir) if self._may_have_mfs else None,
            for_compilers=order.for_compilers,
        )
        self._has_mfs = spec.mfs is not None
        try:
            self._jail = jail = StandingJail(spec)
            if (held := self._root.held) is not None:
                asyncio.get_running_loop().add_reader(held.shims_end, self._recall_held, held)

            def mounted() -> None:
                self._root.mounted(jail.init_pid)
                self._root.close_device()

            await jail.build(self._root.device, mounted)
            self._numbers.set_jail(jail.proc_fd)
            await self._hpc.cover(jail.init_pid, Paths(run_dir=run_dir).hpc_dir)
            await self._kernel.cover(jail.init_pid, has_proc=False)
            jail.proc_covers = proc_covers()
            async with unless_stalled():
                await self._mfs.cover(self._spec, jail.init_pid, order.mfs_at_home, is_served=spec.mfs is not None)
            self._shared = site = StandingSite(jail, enclosed_prepare(order.prepare))
            kinds = await asyncio.to_thread(lambda: [(resource, resource.placed(site)) for resource in RESOURCES])
            self._kinds = [sides for kind, sides in kinds if not (spec.for_compilers and kind in NOT_FOR_COMPILERS)]
            if order.temporaries:
                self._temporaries = JailTemporaries(jail, self._numbers, order.temporaries)
                await self._temporaries.mount()
        except (MosixError, OSError, ValueError) as error:
            await self._link.send(Failed.by(error, f"Node {self._spec.node} could not build a standing jail: {error}"))
            await until_hung_up(self._link, _CLOSE_TIMEOUT_S)
            return None
        return jail

    async def _serve(self, jail: StandingJail, lease: GuestLease) -> None:
        hold, thaw = (partial(self._for_each_job, act) for act in (StandingJob.hold, StandingJob.thaw))
        keeper = LeaseKeeper(0, lease, self._link, hold, thaw)

        def is_leased() -> bool:
            return not keeper.held and lease.standing(now()) is LeaseAction.RUN

        site = JobSite(
            self._spec,
            jail,
            self._kinds,
            self._records,
            self._pages,
            is_leased,
            self._numbers,
            self._root.roots,
            self._temporaries,
            self._account,
        )
        lookups = PathLookups(os.path.lexists)

        def handle(message: Message) -> bool:
            if isinstance(message, StartJob):
                if why := self._why_outdated():
                    self._refuse(message, why)
                else:
                    self._start(StandingJob(site, message, self._links.open(message.job)))
            elif isinstance(message, NewDirectoryName):
                _look_up(lookups, b"/proc/%d/root%s" % (jail.init_pid, message.path))
            elif isinstance(message, LeaseGranted):
                keeper.granted(message.number)
            else:
                return self._links.deliver(message)
            return True

        self._link.survive_outages(lambda: until_given_up(self._spec))
        await self._link.send(JailBuilt())
        async with in_background(keeper.run(lambda: self._tick(jail))):
            raise BadMessage(f"{type(await self._link.receive(handle)).__name__} out of turn")

    def _start(self, job: StandingJob) -> None:
        job.guest.recalls.neighbours = lambda: [other.guest.recalls for other in self._jobs if other is not job]
        self._jobs[job] = task = asyncio.create_task(job.run(), name="job")
        task.add_done_callback(lambda _: self._jobs.pop(job))

    def _refuse(self, order: StartJob, outdated: str) -> None:
        """Home keeps the job.  If the jail is idle, the link ends, and home asks for a new jail."""
        if not self._jobs:
            raise LinkLost(outdated)
        why = NotPlaced.START_HOST_FAILED(node=self._spec.node, error=outdated)
        link = self._links.open(order.job)
        link.post(Failed(str(why), [why.to_wire()]))
        link.close()

    def _tick(self, jail: StandingJail) -> bool:
        """Between two lease renewals.  Returns False if the jail is unusable, and all that it can report is sent."""
        for job, task in self._jobs.items():
            if job.guest.link.is_closed:  # it may be in a capture, which cannot end without a lease
                task.cancel()
        self._for_each_job(StandingJob.tick)
        if self._root.has_ended or (readable([jail.fileno()], 0) and not self._jobs):
            _log.error("standing.jail_lost", extra={"home": self._spec.home, "uid": self._owner.uid})
            return False
        return True

    def _why_outdated(self) -> str:
        """Why the next job needs a new jail, or "".  A jail does not get a mount of /mfs that is made later."""
        if self._account.change:
            return self._account.change
        run_dir = Path(self._spec.run_dir)
        if recorded_settings(run_dir) != self._mfs_settings:
            return "its [mfs] settings have changed"
        if not self._may_have_mfs or self._jobs:
            return ""
        if self._mfs.is_dead or self._has_mfs != (mounted_here(run_dir) is not None):
            return "its /mfs has been mounted or unmounted since the jail was built"
        return ""

    def _for_each_job(self, act: Callable[[StandingJob], None]) -> None:
        """A job for which `act` fails is killed, since it might run without a lease.  The others are not affected."""
        for job, task in self._jobs.items():
            try:
                act(job)
            except (MosixError, OSError) as error:
                _log.error("standing.job_failed", extra={"pid": job.guest.spec.pid, "why": str(error)})
                task.cancel()

    def _enter_mount(self, cause: Cause, tid: int, end: Callable[[int], None], path: str) -> None:
        with contextlib.suppress(ProcessGone):
            pid = int(read_status(tid)["Tgid"]) if tid > 0 else 0
            for job in self._jobs:
                if job.has_process(pid):
                    job.guest.recalls.enter_mount(tid, end, with_ancestor(path, job.guest.jail.spec), cause)
                    return
        end(errno.ENOENT)

    def _recall_held(self, held: HeldRequests) -> None:
        for request in held.take():
            if not any(job.recall_for(request) for job in self._jobs):
                request.end(errno.EREMOTE)  # as for the shim's own threads, and a job that has not started

    async def _clean_up(self) -> None:
        if self._jobs and self._jail is not None:
            self._jail.hold()  # or they would see their files fail before they are killed
        self._root.end()  # before the kill: a dying process closes its files, and the FUSE proxy would wait for home
        self._links.end("the standing link has ended")
        for task in (tasks := list(self._jobs.values())):
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        self._hpc.close()
        self._mfs.close()
        self._kernel.close()
        if self._jail is not None:
            self._jail.kill()
        if self._shared is not None:
            self._shared.close()
        if self._temporaries is not None:
            self._temporaries.close()


def _look_up(lookups: PathLookups, path: bytes) -> None:
    """Give a directory its new name in the kernel's cache.  A concurrent lookup of the old name can undo that once."""
    lookups.add(path)
    asyncio.get_running_loop().call_later(_LOOK_AGAIN_S, lookups.add, path)
