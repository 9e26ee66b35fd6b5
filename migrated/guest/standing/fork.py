"""Makes a body by a fork in a standing jail.  It waits before the execve(2) of its program."""

import os
import resource
from collections.abc import Sequence
from typing import Final

import msgspec

from migrated.catch.description import ProgramStart
from migrated.core.x86 import Call
from migrated.guest.body import BodyMaker
from migrated.guest.forks import PlacedForks
from migrated.guest.standing.fork_count import ForkCount
from migrated.guest.standing.inode_numbers import RealInodes, with_unique_inodes
from migrated.guest.standing.temporaries import JailTemporaries, JobTemporaries, uses_default_directory
from migrated.guest.state import GuestState
from migrated.guest.syscall_dispatch import GuestCalls
from migrated.jail.messages import JailReady, ReleaseBody
from migrated.jail.served_paths import covers_of
from migrated.jail.standing.placed_job import PlacedJob
from migrated.jail.standing.standing_jail import StandingJail
from migrated.jail.standing.syscalls import placed_entry_for
from migrated.linux.core_pattern import NO_DUMP_LIMIT, has_core_program
from migrated.mfs.client.job_numbers import JobNumbers
from migrated.mfs.protocol.inherited_paths import inherited_path
from migrated.resources.interface.guest_side import Arrival, GuestSide
from migrated.resources.interface.standing_site import JobSides
from migrated.wire.placement_messages import StartJob
from omprotocol.portable import tunables_without_avx512

_TUNABLES: Final = b"GLIBC_TUNABLES="


class ForkBodyMaker(BodyMaker):
    """Forks the job that `order` describes in `jail`.  `numbers` tells the file server whose requests are the job's.

    `temporaries`: the tmpfs of a compiler jail.
    """

    def __init__(
        self,
        guest: GuestState,
        order: StartJob,
        jail: StandingJail,
        kinds: Sequence[JobSides],
        numbers: JobNumbers,
        temporaries: JailTemporaries | None,
    ) -> None:
        self._guest, self._order, self._jail, self._kinds, self._numbers = guest, order, jail, kinds, numbers
        self._shared, self.job = temporaries, order.job
        self.temporaries: JobTemporaries | None = None

    def create_sides(self, arrival: Arrival) -> list[GuestSide]:
        arrival.prepare.jail["tty_index"] = self._order.tty_index
        if self._order.tty_index is None and self._jail.spec.for_compilers:
            # A text console has no number in /dev/pts.  Any number will do, since a compiler does not use the name.
            arrival.prepare.jail["tty_index"] = 0
        sides = [side for create in self._kinds for side in create(self._guest, arrival)]
        if not self._order.may_fork:
            threads = len(range(*self._order.children)) - 1  # a placeholder parent may take one
            sides.append(ForkCount(self._guest, arrival, threads=threads, children=self._order.forks))
        if self._order.forks:
            sides.append(PlacedForks(self._guest, arrival, placed_entry_for(Call.CLONE)[1]))
        if self._shared is not None and uses_default_directory(self._order.program):
            self.temporaries = JobTemporaries(self._guest, arrival, self._shared, self._order.job)
            sides.append(self.temporaries)
        return [*sides, RealInodes(self._guest, arrival)] if self._jail.spec.for_compilers else sides

    def start_jail(self, arrival: Arrival) -> PlacedJob:
        order, needs, relays = self._order, arrival.needs, self._guest.relays.by_number
        if self._jail.spec.for_compilers:
            program = with_unique_inodes(_with_inherited_paths(order, os.O_CREAT))
        else:
            program = _with_inherited_paths(order, 0)
        if self.temporaries is not None:
            program = self.temporaries.adapt(program)
        if has_core_program():  # see policies/core_dumps.py
            program.rlimits[resource.RLIMIT_CORE] = NO_DUMP_LIMIT, NO_DUMP_LIMIT
        covers = covers_of(program) | (self.temporaries.covers if self.temporaries else {})
        try:
            return self._jail.start(
                _without_avx512(program) if arrival.prepare.hides_avx512 else program,
                {fd: relays[number].body_fd for fd, number in order.relayed.items()},
                range(*order.children),
                needs.job_terminal,
                stats=needs.intercepts_stats,
                polls=needs.intercepts_polls,
                may_fork=order.may_fork,
                covers=covers,
                watch=needs.offset_watch,
            )
        finally:
            if needs.job_terminal is not None:
                needs.job_terminal.close()

    async def make(self, arrival: Arrival, calls: GuestCalls) -> None:
        guest, job = self._guest, self._guest.jail
        assert isinstance(job, PlacedJob)
        await guest.expect(JailReady)
        arrival.host_pids = {guest.spec.pid: job.body}
        self._numbers.add(self._order.job, job.init_pid)
        if arrival.prepare.is_traced:
            guest.create_tracing(arrival, is_placed=True).attach()

    async def start(self, arrival: Arrival) -> None:
        self._guest.jail.request(ReleaseBody())


def _without_avx512(program: ProgramStart) -> ProgramStart:
    """The description, with the variable that keeps glibc from using registers that home lacks."""
    own = [entry.removeprefix(_TUNABLES) for entry in program.environment if entry.startswith(_TUNABLES)]
    tunables = os.fsencode(tunables_without_avx512(os.fsdecode(b":".join(own))))
    others = [entry for entry in program.environment if not entry.startswith(_TUNABLES)]
    return msgspec.structs.replace(program, environment=[*others, _TUNABLES + tunables])


def _with_inherited_paths(order: StartJob, flags: int) -> ProgramStart:
    """The description, in which each file that home holds open for the job has its path in the jail.

    A file of tmpfile(3) keeps O_TMPFILE among its flags, with which that path could not be opened.  `flags` are added.
    """
    if not order.inherited:
        return order.program
    descriptors = [
        msgspec.structs.replace(
            one, kind="file", target=inherited_path(order.inherited[one.fd]), flags=one.flags & ~os.O_TMPFILE | flags
        )
        if one.fd in order.inherited
        else one
        for one in order.program.descriptors
    ]
    return msgspec.structs.replace(order.program, descriptors=descriptors)
