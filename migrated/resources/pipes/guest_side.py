"""Pipes in the guest shim.  The body inherits its end of a relayed pipe through CRIU."""

import contextlib
import os
from collections.abc import AsyncIterator, Collection

from migrated.core.syscall_rules import INPUT_LOOK, OUTPUT_SWITCH
from migrated.core.x86 import Call
from migrated.linux.seccomp_notify import InterceptedCall
from migrated.relay.ends import Post, Sink
from migrated.relay.guest_end import GuestRelay
from migrated.relay.input_looks import InputLooks
from migrated.relay.messages import InputConfirmed, InputInDoubt
from migrated.relay.output_switches import OutputSwitches
from migrated.relay.packet_ends import PacketSink, PacketSource
from migrated.relay.packet_pipes import packet_pipes_of, restore_packets, without_packet_mode
from migrated.relay.unhooked_uses import UnhookedUses
from migrated.resources.interface.guest_side import Arrival, Departure, Guest, GuestSide
from migrated.resources.pipes.internal import filled_pipes, read_pipes
from migrated.resources.pipes.messages import InternalPipes, PacketPipes
from migrated.wire.messages import Captured, Message
from migrated.wire.relay_spec import RelaySpec


class GuestPipes(GuestSide):
    """It also keeps the order of all inputs and outputs, most of which are pipes."""

    handles = (InputConfirmed, InputInDoubt)
    relayed = ("pipe",)
    syscalls = (Call.IOCTL,)

    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        super().__init__(guest, arrival)
        self._relays = guest.relays.by_number
        self._switches = OutputSwitches(guest.relays, guest.recall)
        self._looks = InputLooks(guest.relays, guest.link, guest.recall)
        self.emulators += self._switches, self._looks
        self._unhooked = UnhookedUses(guest.relays, self._switches, self._looks, guest.recall)
        for spec in arrival.prepare.relays:
            if spec.kind == "pipe":
                self._relays[spec.relay] = _pipe_relay(spec, self.guest.post_output)

    def at_barrier(self, arrival: Arrival) -> None:
        if arrival.needs.has_unhooked_code:
            self.guest.relays.holds_unhooked = self._unhooked.holds
        self.guest.outputs.serve(self.guest.cleanup)
        self.guest.cleanup.callback(self._switches.close)
        self.guest.cleanup.callback(self._looks.close)
        restore_packets(arrival.prepare.section(PacketPipes).packet_pipes, arrival.host_pids)

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        if call.integer(1) == OUTPUT_SWITCH:
            self._switches.take(listener, call)
        elif call.integer(1) == INPUT_LOOK:
            self._looks.take(listener, call)
        else:
            return False
        return True

    def handle(self, message: Message) -> None:
        assert isinstance(message, InputConfirmed | InputInDoubt)
        self._looks.handle(message)

    def resume(self) -> None:
        self._unhooked.is_running = True

    async def frozen(self) -> None:
        self._unhooked.is_running = False
        self._switches.remove_marks()

    @contextlib.asynccontextmanager
    async def detaching(self, departure: Departure) -> AsyncIterator[None]:
        yield
        for relay in self.guest.relays:
            relay.report_size(self.guest.link.post)

    @contextlib.asynccontextmanager
    async def saving(self, departure: Departure) -> AsyncIterator[None]:
        if isinstance(departure.answer, Captured):
            departure.answer.add(_internal_pipes(departure, departure.answer.links.values()))
            yield
        else:
            departure.answer.add(section := PacketPipes(packet_pipes_of(departure.host_pids)))
            with without_packet_mode(section.packet_pipes, departure.host_pids):
                yield


def _internal_pipes(departure: Departure, relayed: Collection[str]) -> InternalPipes:
    filled = {link for pid, files in departure.files.items() for link in filled_pipes(pid, files)}
    filled |= {file.link for file in departure.unheld if file.kind == "pipe"}  # the deputies may lack that end
    pipes = read_pipes(departure.files, relayed)
    fits = departure.reserve(part for pipe in pipes for part in pipe.parts)
    return InternalPipes(pipes if fits else [], sorted(filled))


def _pipe_relay(spec: RelaySpec, post: Post) -> GuestRelay:
    reader, writer = os.pipe2(os.O_CLOEXEC | (os.O_DIRECT if spec.packets else 0))
    relay = GuestRelay(spec, reader if spec.inward else writer, f"pipe:[{os.fstat(reader).st_ino}]")
    if spec.inward:
        os.set_blocking(writer, False)
        relay.sink = (PacketSink if spec.packets else Sink)(spec.relay, writer, post)
    else:
        os.set_blocking(reader, False)
        relay.source = PacketSource(spec.relay, reader, post)
    return relay
