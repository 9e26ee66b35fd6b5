"""Pipes and FIFOs in the guest shim.

The body inherits its end of a relayed pipe through CRIU.  A FIFO it opens by path, which leads to a pipe of this
machine's kernel; the shim then opens the other end of that.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
from collections.abc import AsyncIterator, Collection, Mapping

from migrated.linux.seccomp_notify import OPEN, OPENAT, InterceptedCall
from migrated.probe.tree import PIPES
from migrated.relay.ends import Post, Sink
from migrated.relay.guest_end import GuestRelay
from migrated.relay.packet_ends import PacketSink, PacketSource
from migrated.relay.packet_pipes import packet_pipes_of, restore_packets, without_packet_mode
from migrated.relay.reopen import read_back
from migrated.resources.interface.guest_side import Arrival, Departure, Guest, GuestSide
from migrated.resources.pipes.fifo_guest import FifoSink, FifoSource, GuestFifos
from migrated.resources.pipes.internal import filled_pipes, read_fifos, read_pipes
from migrated.resources.pipes.messages import FifoReady, InternalPipes, PacketPipes
from migrated.wire.messages import Captured, Message
from migrated.wire.relay_spec import RelaySpec


class GuestPipes(GuestSide):
    handles = (FifoReady,)
    relayed = PIPES
    syscalls = (OPEN, OPENAT)

    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        super().__init__(guest, arrival)
        self._relays = guest.relays.by_number
        self._fifos = GuestFifos(self._relays)
        self.emulators.append(self._fifos)
        for spec in arrival.prepare.relays:
            if spec.kind == "pipe":
                self._relays[spec.relay] = _pipe_relay(spec, self.guest.post_output)

    def at_barrier(self, arrival: Arrival) -> None:
        self.guest.outputs.serve(self.guest.cleanup)
        restore_packets(arrival.prepare.section(PacketPipes).packet_pipes, arrival.host_pids)
        for spec in arrival.prepare.relays:
            if spec.kind == "fifo":
                self._relays[spec.relay] = _fifo_relay(spec, arrival.host_pids, self.guest.post_output)

    def resume(self) -> None:
        self._fifos.resume()

    async def run(self) -> None:
        await self._fifos.run(self.guest.jail, self.guest.link.post, self.guest.idle)

    def handle(self, message: Message) -> None:
        assert isinstance(message, FifoReady)
        self._fifos.ready(message.relay, is_there=message.is_there)

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        self._fifos.take(listener, call, self.guest.jail.pids())
        return True

    @contextlib.asynccontextmanager
    async def detaching(self, departure: Departure) -> AsyncIterator[None]:
        yield
        self._fifos.stop(departure.pids)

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
    pipes, fifos = read_pipes(departure.files, relayed), read_fifos(departure.files)
    fits = departure.reserve(part for pipe in (*pipes, *fifos.values()) for part in pipe.parts)
    return InternalPipes(pipes if fits else [], sorted(filled), fifos if fits else {})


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
