"""The identity of files for the jobs of a standing jail.  They get the same hooks and emulation as any guest."""

from functools import cached_property, partial

from migrated.core.devices import DeviceRow, Identities
from migrated.core.x86 import Call
from migrated.jail.interface import TreeJail
from migrated.jail.standing.placed_job import PlacedJob
from migrated.jail.standing.standing_jail import StandingJail
from migrated.linux.seccomp_notify import STATS, InterceptedCall
from migrated.relay.threaded_syscalls import CallThreads, ThreadedSyscalls
from migrated.resources.identity.identities import pair_standing_jail, with_logs
from migrated.resources.identity.messages import HomeNumbers
from migrated.resources.identity.new_programs import hook_new_program
from migrated.resources.identity.own_calls import holds_own_call
from migrated.resources.identity.signal_handlers import take_sigaction
from migrated.resources.identity.stat_emulation import StatEmulator, translate_by_table
from migrated.resources.interface.guest_side import Arrival, Guest, GuestSide
from migrated.resources.interface.standing_site import JobSides, StandingSite


def set_up_identity(site: StandingSite) -> JobSides:
    """The kind's `PlacedSetUp`.  It has no side unless home's file server tags devices."""
    if not (numbers := site.shared.section(HomeNumbers)).places:
        return lambda guest, arrival: []
    shared = PlacedIdentity(numbers, site.jail)
    return lambda guest, arrival: [JobIdentity(guest, arrival, shared, site.threads)]


class PlacedIdentity:
    """The translation for a standing jail that has been built.  Creating it may block on home.  Raises OSError."""

    def __init__(self, home: HomeNumbers, jail: StandingJail) -> None:
        self._places = home.places
        self._shared = pair_standing_jail(home, jail.init_pid, jail.spec.mfs)

    def identities_of(self, job: PlacedJob, later: HomeNumbers | None = None) -> Identities:
        """The translation for a job that is ready, with the file systems that it has to itself.

        `later`: the flags of home's mounts, if they have changed.
        """
        first, *rows = self._shared.rows
        no_exec = self._shared.no_exec
        if later is not None and any(later.restricted):
            first, no_exec = DeviceRow(first.device, 0, *later.restricted), later.no_exec
        own = (
            DeviceRow(device, 0, self._places[path][0], 0)
            for path, device in job.devices.items()
            if path in self._places
        )
        return Identities(self._shared.served, (first, *rows, *own), no_exec=no_exec)


class JobIdentity(GuestSide):
    """Answers the stat calls of one job, and hooks the programs that it starts.

    The calls are answered in threads, because they may wait for home.
    """

    syscalls = (*STATS, Call.SET_TID_ADDRESS, Call.RT_SIGACTION, Call.SOCKET)

    def __init__(self, guest: Guest, arrival: Arrival, shared: PlacedIdentity, threads: CallThreads) -> None:
        super().__init__(guest, arrival)
        arrival.needs.intercepts_stats = True
        self._shared = shared
        self._later, self._needs = arrival.prepare.section(HomeNumbers), arrival.needs
        self._calls = ThreadedSyscalls(threads)
        self.emulators.append(self._calls)

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        if holds_own_call(self.guest, listener, call):
            return True
        if call.number == Call.SOCKET:
            return False
        if call.number == Call.RT_SIGACTION:
            take_sigaction(self.guest, listener, call)
            return True
        if call.number in STATS:
            self._calls.take(listener, call, self._emulator.answer)
        else:
            ordered = self.guest.relays.ordered_links()
            self._calls.take(listener, call, partial(hook_new_program, identities=self._identities, ordered=ordered))
        return True

    @property
    def _job(self) -> PlacedJob:
        jail: TreeJail = self.guest.jail
        assert isinstance(jail, PlacedJob)
        return jail

    @cached_property
    def _identities(self) -> Identities:
        return with_logs(self._shared.identities_of(self._job, self._later), self._needs.log_inodes)

    @cached_property
    def _emulator(self) -> StatEmulator:
        return StatEmulator("", partial(translate_by_table, self._identities), proc_device=self._job.devices["/proc"])
