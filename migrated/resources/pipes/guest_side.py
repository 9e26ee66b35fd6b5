"""Pipes and FIFOs in the guest shim.

The body inherits its end of a relayed pipe through CRIU.  A FIFO it opens by path, which leads to a pipe of this
machine's kernel; the shim then opens the other end of that.
"""

from __future__ import annotations

import fcntl
import os
from collections.abc import Mapping
from contextlib import AbstractContextManager

from migrated.linux.seccomp_notify import OPEN, OPENAT, InterceptedCall
from migrated.probe.tree import PIPES
from migrated.relay.ends import Post, Sink
from migrated.relay.guest_end import GuestRelay
from migrated.relay.packet_ends import PacketSink, PacketSource
from migrated.relay.packet_pipes import packet_pipes_of, restore_packets, without_packet_mode
from migrated.relay.reopen import read_back
from migrated.resources.interface.guest_side import Arrival, Departure, Guest, GuestSide
from migrated.resources.pipes.fifo_guest import FifoSink, FifoSource, GuestFifos
from migrated.resources.pipes.internal import filled_pipes, read_pipes
from migrated.resources.pipes.messages import FifoReady, InternalPipes, PacketPipes
from migrated.wire.messages import Captured, Message
from migrated.wire.relay_spec import RelaySpec


class GuestPipes(GuestSide):
    handles = (FifoReady,)
    relayed = PIPES
    syscalls = (OPEN, OPENAT)

    def __init__(self, guest: Guest) -> None:
        super().__init__(guest)
        self._relays = guest.relays.by_number
        self._fifos = GuestFifos(self._relays)

    def prepare(self, arrival: Arrival) -> None:
        for spec in arrival.prepare.relays:
            if spec.kind == "pipe":
                self._relays[spec.relay] = _pipe_relay(spec, self.guest.post_output)

    def restored(self, arrival: Arrival) -> None:
        restore_packets(arrival.prepare.section(PacketPipes).packet_pipes, arrival.host_pids)
        for spec in arrival.prepare.relays:
            if spec.kind == "fifo":
                self._relays[spec.relay] = _fifo_relay(spec, arrival.host_pids, self.guest.post_output)

    async def run(self) -> None:
        await self._fifos.run(self.guest.jail, self.guest.link.post)

    def handle(self, message: Message) -> None:
        assert isinstance(message, FifoReady)
        self._fifos.ready(message.relay, is_there=message.is_there)

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        self._fifos.take(listener, call, self.guest.jail.pids())
        return True

    @property
    def is_busy(self) -> bool:
        return self._fifos.is_busy

    def detach(self, departure: Departure) -> None:
        self._fifos.stop(departure.pids)

    def dumping(self, departure: Departure) -> AbstractContextManager[None]:
        departure.answer.add(section := PacketPipes(packet_pipes_of(departure.host_pids)))
        return without_packet_mode(section.packet_pipes, departure.host_pids)

    async def save(self, departure: Departure) -> None:
        if not isinstance(departure.answer, Captured):
            return
        filled = {link for pid, files in departure.files.items() for link in filled_pipes(pid, files)}
        pipes = read_pipes(departure.files, departure.answer.links.values())
        fits = departure.reserve(part for pipe in pipes for part in pipe.parts)
        departure.answer.add(InternalPipes(pipes if fits else [], sorted(filled)))

    def cancel(self) -> None:
        self._fifos.resume()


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


def _fifo_relay(spec: RelaySpec, host_pids: Mapping[int, int], post: Post) -> GuestRelay:
    """Open the other end of the restored body's FIFO, and return a relay for it.

    If the body reads the FIFO, the data that CRIU restored into it is discarded, because home still has it.
    """
    pid, number = map(int, spec.key.split("/"))
    access = os.O_WRONLY if spec.inward else os.O_RDONLY
    ours = os.open(f"/proc/{host_pids[pid]}/fd/{number}", access | os.O_NONBLOCK | os.O_CLOEXEC)
    relay = GuestRelay(spec, -1, "", os.fstat(ours).st_ino)
    if spec.inward:
        read_back(ours)
        if spec.packets:
            fcntl.fcntl(ours, fcntl.F_SETFL, os.O_NONBLOCK | os.O_DIRECT)
        relay.sink = (PacketSink if spec.packets else FifoSink)(spec.relay, ours, post)
    else:
        relay.source = FifoSource(spec.relay, ours, post)
    return relay
