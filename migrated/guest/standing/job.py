"""One placed job in the standing shim.  Its body is forked instead of restored; then it is served as any guest.

Whatever fails before the program runs is answered with Failed, and home runs the program itself.
"""

import asyncio
import logging
import socket
from collections.abc import Callable
from typing import NamedTuple

import msgspec

from migrated.core.reasons.placing import NotPlaced, StaysHome
from migrated.guest.body import begin_body, complete_body
from migrated.guest.departures import GuestDepartures
from migrated.guest.root import GuestRoot
from migrated.guest.standing.admitted_account import AdmittedAccount
from migrated.guest.standing.exec_report import is_running
from migrated.guest.standing.fork import ForkBodyMaker
from migrated.guest.standing.temporaries import JailTemporaries
from migrated.guest.state import BARRIER_TIMEOUT_S, GuestState
from migrated.guest.supervise import GuestSupervisor
from migrated.guest.syscall_dispatch import GuestCalls
from migrated.guest.usage import usage_of
from migrated.jail.guest_records import GuestSpec
from migrated.jail.standing.standing_jail import StandingJail
from migrated.jail.standing.syscalls import entries_of
from migrated.mfs.client.held_requests import HeldRequest
from migrated.mfs.client.job_numbers import JobNumbers
from migrated.mfs.client.job_roots import JobRoots
from migrated.resources.interface.guest_side import Arrival
from migrated.resources.interface.standing_site import JobSides
from migrated.wire.link import LinkLost
from migrated.wire.message_link import MessageLink
from migrated.wire.messages import AtBarrier, Failed, Go
from migrated.wire.placed_records import StandingRecords
from migrated.wire.placement_messages import StartJob, enclosed_prepare
from omprotocol.errors import MosixError
from omprotocol.known_programs import COMPILATION, UNKNOWN
from omprotocol.rhythm import BEAT_S

_log = logging.getLogger(__name__)


class JobSite(NamedTuple):
    """What the jobs of one standing shim share.  `spec` is that of a job, but for its PID."""

    spec: GuestSpec
    jail: StandingJail
    kinds: list[JobSides]
    records: StandingRecords
    pages: socket.socket
    is_leased: Callable[[], bool]
    numbers: JobNumbers
    roots: JobRoots | None
    temporaries: JailTemporaries | None
    account: AdmittedAccount


class StandingJob:
    """Starts, serves and finally removes the job that `order` describes."""

    def __init__(self, site: JobSite, order: StartJob, link: MessageLink) -> None:
        self._site = site
        self._order = order
        spec = msgspec.structs.replace(site.spec, pid=order.program.pid)
        entries = entries_of(may_fork=order.may_fork, for_compilers=site.jail.spec.for_compilers)
        self.guest = GuestState(spec, link, site.records.directory, GuestRoot(None, None, roots=site.roots), entries)
        self._calls = GuestCalls(self.guest)
        self._maker = ForkBodyMaker(self.guest, order, site.jail, site.kinds, site.numbers, site.temporaries)
        self._departures = GuestDepartures(self.guest, self._calls, site.pages)
        self._supervisor: GuestSupervisor | None = None
        """None until the program is started."""
        self._is_listed = False

    async def run(self) -> None:
        """Serve the job to its end, and clean up.  No error of one job ends another."""
        try:
            if await self._start():
                self._supervisor = GuestSupervisor(self.guest, self._departures, None)
                self.guest.body_started()
                await self._supervisor.run()
        except LinkLost:
            _log.debug("standing.job_dropped", extra={"pid": self.guest.spec.pid})  # as home does with a killed one
        except Exception:
            _log.exception("standing.job_failed", extra={"pid": self.guest.spec.pid})
        finally:
            self._clean_up()

    async def _start(self) -> bool:
        """Fork the body, and let it execute the program if home commits.  Returns whether it may have."""
        guest, node = self.guest, self.guest.spec.node
        try:
            async with asyncio.timeout(BARRIER_TIMEOUT_S):
                arrival = await self._make_body()
                await guest.at("placed-ready")
                guest.link.post(AtBarrier())
                if not isinstance(await guest.link.receive(), Go):
                    return False
            await guest.at("placed-go")
            while not self._site.is_leased():  # home may have sent its input, and then could not run it itself
                await asyncio.sleep(BEAT_S)  # until the lease is renewed, or the link ends
            self._calls.begin_recalls()
            await self._maker.start(arrival)
        except LinkLost:
            raise
        except Exception as error:
            if not isinstance(error, MosixError | OSError | ValueError):
                _log.exception("standing.start_failed", extra={"pid": guest.spec.pid})
            why = NotPlaced.START_HOST_FAILED(node=node, error=str(error) or "it took too long")
            if isinstance(error, StaysHome):
                why = error.reason
            elif isinstance(error, MosixError) and NotPlaced.START_SECOND_MOUNT.is_among(error.causes):
                why = NotPlaced.START_SECOND_MOUNT()
            guest.link.post(Failed(str(why), [why.to_wire()]))
            return False
        return True

    async def _make_body(self) -> Arrival:
        guest, site = self.guest, self._site
        full = StaysHome(NotPlaced.START_HOST_FULL(node=guest.spec.node))
        if not site.records.is_open():
            raise full
        if change := await site.account.check():
            raise StaysHome(NotPlaced.START_HOST_FAILED(node=guest.spec.node, error=change))
        profile = COMPILATION if site.jail.spec.for_compilers else UNKNOWN
        arrival = Arrival(enclosed_prepare(self._order.prepare), [], profile=profile)
        begin_body(guest, self._calls, self._maker, arrival)
        await complete_body(guest, self._calls, self._maker, arrival)
        guest.link.updates = guest.kinds_updates
        self._is_listed = site.records.add(guest.spec.pid, guest.body)
        if not self._is_listed:
            raise full
        return arrival

    def has_process(self, pid: int) -> bool:
        """Whether this process of this machine belongs to the running job."""
        return self._supervisor is not None and pid in self.guest.jail.pids()

    def recall_for(self, request: HeldRequest) -> bool:
        """Ask for a recall if the request comes from the job's program.  Returns whether it does."""
        if self._supervisor is None or not is_running(self.guest.body):
            return False
        return self.guest.recall_for(request, namespace=-2)  # the job's own is inside the standing jail's

    def tick(self) -> None:
        """Between two lease renewals: report the job's usage, or end it if nothing is left of it."""
        if self._supervisor is not None and not self._supervisor.tick():
            self.guest.link.close()
        elif self._supervisor is not None and self._maker.temporaries is not None:
            self._maker.temporaries.check_room()

    def hold(self) -> None:
        """The lease has lapsed: freeze the job.  One that has not started does not start without a lease."""
        if self._supervisor is not None:
            self._departures.lease_lapsed()

    def thaw(self) -> None:
        """The lease is renewed.  A job that home has given up meanwhile stays frozen until it is killed."""
        if self._supervisor is not None and not self.guest.link.is_closed:
            self._departures.lease_renewed()

    def _clean_up(self) -> None:
        guest = self.guest
        if self._is_listed:
            self._site.records.remove(guest.spec.pid, self._used_cpu_s())
        self._supervisor = None
        guest.link.close()
        self._departures.kill_captured()
        guest.kill_jail()
        self._calls.close()
        self._departures.rounds.end()
        guest.cleanup.close()
        guest.relays.close()

    def _used_cpu_s(self) -> float | None:
        if self._supervisor is None:
            return None
        return usage_of(self.guest.body, {}).cpu_s if self._supervisor.cpu_s is None else self._supervisor.cpu_s
