"""TCP and UDP in the guest shim: connects the tunnel of guest_network.py to the steps of a move."""

import contextlib
import socket
from collections.abc import AsyncIterator, Awaitable, Collection, Iterable
from typing import ClassVar

from msgspec.structs import replace

from migrated.core.ip_packets import TCP
from migrated.core.reasons.staying import Why
from migrated.core.recall import Cause
from migrated.core.syscall_table import numbers_of
from migrated.images.tcp import uses_network
from migrated.linux.ipv6 import has_ipv6
from migrated.linux.seccomp_notify import BIND, EPOLL_CTL, LISTEN, InterceptedCall
from migrated.linux.socket_options import read_options
from migrated.probe.fdinfo import EPOLL_CTL_ADD
from migrated.probe.fds import socket_links
from migrated.probe.sockets.state import copy_socket, idle_sockets, is_tcp_or_udp, unread_event_reasons
from migrated.relay.messages import SocketOptions
from migrated.resources.inet.bind_emulation import BindEmulator
from migrated.resources.inet.forwarded_options import OptionWatch
from migrated.resources.inet.guest_network import GuestNetwork
from migrated.resources.inet.inherited import is_shared_socket
from migrated.resources.inet.messages import (
    ConnectionEnds,
    Frame,
    IdleSockets,
    InternalConnections,
    NetworkPlan,
    PortReply,
    SocketInputReady,
    SocketStates,
    UnreadDatagrams,
)
from migrated.resources.inet.socket_states import apply_socket_states, socket_states
from migrated.resources.interface.guest_side import Arrival, Departure, Guest, GuestSide, Obstacle, Severity
from migrated.wire.messages import Message
from omprotocol.reason import Reason
from omprotocol.rhythm import BEAT_S

_SOCKET, _GETSOCKNAME = numbers_of("socket getsockname")
_OPTIONS_POLL_S = 4 * BEAT_S


class GuestInet(GuestSide):
    handles: ClassVar[tuple[type[Message], ...]] = (Frame, PortReply, SocketInputReady)
    syscalls: ClassVar[Collection[int]] = (BIND, LISTEN, EPOLL_CTL, _SOCKET, _GETSOCKNAME)

    def __init__(self, guest: Guest, arrival: Arrival) -> None:
        super().__init__(guest, arrival)
        self._network = GuestNetwork(guest.link, guest.outputs, guest.idle)
        guest.cleanup.callback(self._network.close)
        self._ports = BindEmulator(guest, self._network)
        self.emulators.append(self._ports)
        self._options = OptionWatch()
        self._configured: Awaitable[None] | None = None
        if (addresses := arrival.prepare.section(NetworkPlan).addresses) is not None:
            self._configured = arrival.in_background(lambda: self._network.configure(guest.jail.init_pid, addresses))
        self._shared_ports = set(addresses.shared if addresses else ())

    async def before_body(self, arrival: Arrival) -> None:
        """Only the restore of a socket has to wait for the interfaces."""
        if self._configured is not None and arrival.images_dir is not None and uses_network(arrival.images_dir):
            await self._configured

    def at_barrier(self, arrival: Arrival) -> None:
        apply_socket_states(arrival.prepare.section(SocketStates).socket_states, arrival.host_pids)
        self._network.prepare_port_report()
        self._options.changes(arrival.host_pids.values(), self._network.connections)  # home has these
        self._network.add_shortcuts()

    def resume(self) -> None:
        self._network.start()

    async def run(self) -> None:
        while self._network.diag_socket is not None:
            await self.guest.idle.next_poll(_OPTIONS_POLL_S)
            self._forward_options()

    def _forward_options(self) -> None:
        if connections := self._network.connections:
            for change in self._options.changes(self.guest.jail.pids(), connections):
                self.guest.link.post(change)

    def handle(self, message: Message) -> None:
        match message:
            case Frame(data=data):
                self._network.from_home(data)
            case PortReply():
                self._network.port_found(message)
            case SocketInputReady() if (awaited := self._network.awaited(message)) is not None:
                self.guest.relays.shared_input.told(message.local, awaited)

    def intercept(self, listener: int, call: InterceptedCall) -> bool:
        if call.number == EPOLL_CTL:
            return self._holds_watch(listener, call)
        if call.number == _SOCKET:
            return self._holds_ipv6(listener, call)
        take = {BIND: self._ports.take, LISTEN: self._ports.take_listen, _GETSOCKNAME: self._ports.take_name}[
            call.number
        ]
        return take(listener, call, self.guest.jail.pids())

    def _holds_ipv6(self, listener: int, call: InterceptedCall) -> bool:
        """If home lacks IPv6 too, the jail's filter has failed the call already."""
        if is_held := call.integer(0) == socket.AF_INET6 and not has_ipv6():
            self.guest.recall(listener, call, Cause.SYSTEM_CALL, "use IPv6, which its host lacks")
        return is_held

    def _holds_watch(self, listener: int, call: InterceptedCall) -> bool:
        """An epoll entry for a shared socket would outlive its descriptor only at home."""
        if call.integer(1) != EPOLL_CTL_ADD or not self._shared_ports:
            return False
        if is_held := is_shared_socket(call.tid, call.integer(2), self._shared_ports):
            self.guest.recall(
                listener, call, Cause.PRECAUTION, "watch with epoll a socket that a process at home shares"
            )
        return is_held

    def updates(self) -> Iterable[Message]:
        self._network.report_ports_before_output()  # the next message may say that the body has closed a port
        return ()

    async def obstacles(self, pids: list[int], *, for_dump: bool) -> list[Obstacle]:
        network = self._network
        if for_dump:
            await network.drain()
            if unread := _unread_events(pids):
                return [Obstacle(why, Severity.TRANSIENT) for why in unread]
            if network.has_unowned_self_connection:
                return [Obstacle(Why.UNREAD_SELF_CONNECTION(), Severity.TRANSIENT)]  # home cannot reopen it
        return [Obstacle(Why.CONNECTIONS_UNSETTLED(), Severity.UNSETTLED)] if network.is_unsettled(pids) else []

    @contextlib.asynccontextmanager
    async def detaching(self, departure: Departure) -> AsyncIterator[None]:
        self._forward_options()
        if departure.states is None:
            self._network.stop()
            self._network.return_unaccepted(departure.pids)
        else:
            await self._network.drain()
        departure.answer.add(UnreadDatagrams(self._network.take_datagrams(departure.pids)))
        yield

    @contextlib.asynccontextmanager
    async def saving(self, departure: Departure) -> AsyncIterator[None]:
        if departure.states is None:
            departure.answer.add(SocketStates(socket_states(departure.host_pids)))
            yield
            departure.answer.add(InternalConnections(self._network.inside))
        else:
            await self._save_for_return(departure)
            yield

    async def _save_for_return(self, departure: Departure) -> None:
        calls = await self._network.read_calls(departure.pids)
        await self._network.pull_from_closed(departure.pids)
        idle, options = (
            IdleSockets(calls=(len(calls) or self._network.count_unaccepted())),
            SocketOptions(),
        )
        for pid, files in departure.files.items():
            links = {file.link: file.fd for file in files if file.kind == "socket"}
            idle.sockets |= idle_sockets(pid, links)
            for link, number in links.items():
                with copy_socket(pid, number) as sock:
                    options.options[link] = read_options(sock)
        ends = self._network.connection_ends(departure.pids, [link for link, _ in calls])
        if departure.reserve([*(end.unread for end in ends.values()), *(call.data for _, call in calls)]):
            departure.answer.add(ConnectionEnds(ends, calls))
        for one in self._network.connecting():  # last: such a socket has been connecting all along
            if (link := f"socket:[{one.inode}]") in idle.sockets:
                idle.sockets[link] = replace(idle.sockets[link], remote=one.remote)
        departure.answer.add(idle)
        departure.answer.add(options)

    async def flush(self) -> None:
        await self._network.flush()


def _unread_events(pids: Iterable[int]) -> list[Reason]:
    reasons = []
    for pid in pids:
        for fd in socket_links(pid).values():
            with copy_socket(pid, fd) as sock:
                reasons += unread_event_reasons(sock, fd) if is_tcp_or_udp(sock) and sock.proto == TCP else []
    return reasons
