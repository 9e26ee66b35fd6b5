"""Makes a body by CRIU's restore, from the images that home sends and the memory that the last node sends."""

import asyncio

from migrated.core.reasons.staying import Why
from migrated.core.rseq_area import NO_FLAGS
from migrated.core.x86 import Call
from migrated.guest.before_resume import adjust
from migrated.guest.body import BodyMaker
from migrated.guest.forks import GuestForks
from migrated.guest.migrate_in import next_order
from migrated.guest.spec import jail_spec
from migrated.guest.state import GuestState
from migrated.guest.syscall_dispatch import GuestCalls
from migrated.images.droppable import adapt_droppable
from migrated.images.pagemap import remove_pages
from migrated.images.rseq import has_oversized_rseq, unknown_flags
from migrated.images.seccomp import NAME as GUESTS_FILTERS
from migrated.images.vector_registers import has_data_beyond
from migrated.jail.jail import Jail
from migrated.jail.messages import (
    BarrierReached,
    BodyRestored,
    MemoryMapped,
    ReleaseBody,
)
from migrated.linux import kernel_features
from migrated.linux.cpuid import this_processor
from migrated.linux.kernel_features import Feature
from migrated.memory.deferred_writes import DeferredWrites
from migrated.memory.receive import Memory
from migrated.probe.same_files import check_files
from migrated.processors.loader import enlarge_save_area, save_area_bytes
from migrated.ptrace.protected_pages import check_tracer_access, write_protected
from migrated.ptrace.vdso import complete_proxy
from migrated.registry.table import RESOURCES
from migrated.resources.interface.errors import Stays
from migrated.resources.interface.guest_side import Arrival, GuestSide
from migrated.wire.messages import ImageFiles


class CriuBodyMaker(BodyMaker):
    """Restores one body.  Owns `memory`."""

    def __init__(self, guest: GuestState, memory: Memory) -> None:
        self._guest = guest
        self._images = guest.images
        self._memory = memory
        self._deferred = DeferredWrites()
        self._defers = not kernel_features.has(Feature.UNTRACED_ACCESS)
        if self._defers:
            memory.defer_to(self._deferred)

    def received_bytes(self) -> int:
        return self._memory.streamed_bytes

    def create_sides(self, arrival: Arrival) -> list[GuestSide]:
        sides = [resource.guest(self._guest, arrival) for resource in RESOURCES]
        return [*sides, GuestForks(self._guest, arrival, self._guest.call_table(Call.CLONE)[1])]

    def start_jail(self, arrival: Arrival) -> Jail:
        guest, root, needs = self._guest, self._guest.root, arrival.needs
        spec = jail_spec(guest.spec, arrival.prepare.jail, needs, str(guest.directory / "jail"), str(self._images))
        jail = Jail.start(spec, root.device, needs.terminal_fd, init=root.init)
        root.close_device()
        return jail

    async def receive(self, arrival: Arrival) -> None:
        self._memory.begin()
        await next_order(self._guest.link, ImageFiles, self._images)
        adapt_droppable(str(self._images))
        if has_data_beyond(self._images, this_processor()):
            raise Stays(Why.REGISTERS_IN_USE(node=self._guest.spec.node))
        if has_oversized_rseq(self._images):
            raise Stays(Why.LARGE_RSEQ(node=self._guest.spec.node))
        arrival.images_dir = str(self._images)
        arrival.is_confined = (self._images / GUESTS_FILTERS).exists()

    async def make(self, arrival: Arrival, calls: GuestCalls) -> None:
        guest = self._guest
        await self._memory.before_restore(self._images)
        await arrival.tasks[0]
        for kind in guest.kinds:
            await kind.before_body(arrival)
        assert isinstance(guest.jail, Jail)
        guest.jail.restore(guest.relays.inherited, arrival.prepare.attributes, arrival.needs)
        await guest.expect(MemoryMapped)
        arrival.host_pids = guest.jail.host_pids_with_guest()
        await asyncio.gather(guest.expect(BarrierReached), self._memory.received(arrival.host_pids))
        await self._memory.at_barrier(arrival.host_pids)
        arrival.streamed_bytes = self._memory.streamed_bytes
        await arrival.tasks[-1]
        await guest.at("guest-made")

    def check(self, arrival: Arrival) -> None:
        jail = self._guest.jail
        check_files(self._images, arrival.host_pids, self._guest.jail.init_pid)
        write, size_bytes = self._deferred.add if self._defers else write_protected, save_area_bytes(this_processor())
        for name, address in unknown_flags(self._images):
            write(arrival.host_pids[name], address, NO_FLAGS)
        for pid in jail.pids():
            complete_proxy(pid, write)
            if arrival.prepare.had_other_layout and not enlarge_save_area(pid, size_bytes, write):
                raise Stays(Why.UNKNOWN_LOADER())
        if self._defers:  # the writes come after the commit, where they must not fail
            self._deferred.check()
            check_tracer_access(jail.init_pid)

    async def start(self, arrival: Arrival) -> None:
        guest = self._guest
        guest.jail.request(ReleaseBody())
        await guest.expect(BodyRestored)
        if arrival.prepare.is_traced or arrival.memory_at_home:
            guest.create_tracing(arrival, is_placed=False).attach()
        adjust(guest, arrival, self._deferred)

    async def free(self) -> None:
        self._memory.end()
        await asyncio.to_thread(remove_pages, self._images)

    def close(self) -> None:
        self._memory.end()
