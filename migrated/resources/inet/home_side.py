"""TCP and UDP in the home shim: connects the proxy of home_network.py to the steps of a move."""

from __future__ import annotations

from migrated.linux.ipv6 import has_ipv6
from migrated.ptrace.freezer import Freezer
from migrated.resources.inet.addresses import Addresses
from migrated.resources.inet.home_network import HomeNetwork
from migrated.resources.inet.inherited import take_sockets
from migrated.resources.inet.messages import (
    CheckPort,
    ChoosePort,
    Frame,
    InternalConnections,
    NetworkPlan,
    NotAccepted,
    PortReply,
    PortsBound,
    SocketInputWanted,
    SocketStates,
    UnreadDatagrams,
)
from migrated.resources.inet.namespaces import home_addresses
from migrated.resources.inet.return_side import ReturningInet
from migrated.resources.inet.socket_states import socket_states
from migrated.resources.inet.uncarried import uncarried_reasons
from migrated.resources.inet.user_sockets import free_port
from migrated.resources.interface.errors import CannotMove
from migrated.resources.interface.home import Home, Session
from migrated.resources.interface.home_side import HomeSide, Move
from migrated.resources.interface.return_side import Return, ReturnSide
from migrated.wire.messages import BodyEnded, Dumped, Message, Prepare


class HomeInet(HomeSide):
    handles = (Frame, PortsBound, SocketInputWanted, NotAccepted, ChoosePort, CheckPort)

    def __init__(self, home: Home) -> None:
        super().__init__(home)
        self._network = HomeNetwork()
        self._addresses = Addresses({}, {})

    async def before_freeze(self) -> None:
        self._addresses = home_addresses()

    def take(self, freezer: Freezer) -> None:
        if reasons := uncarried_reasons(self.home.pids):
            raise CannotMove(self.home.pid, reasons)
        self._network.keep(take_sockets(self.home.tree))
        self._addresses.shared = self._network.shared

    def describe(self, prepare: Prepare, move: Move) -> None:
        if move.dumped is None:
            prepare.add(SocketStates(socket_states({pid: pid for pid in self.home.pids})))
        else:
            self._network.hold()
            self._addresses.inside = move.dumped.section(InternalConnections).inside
            prepare.add(move.dumped.section(SocketStates))
        prepare.add(NetworkPlan(self._addresses))
        prepare.jail["has_ipv6"] = has_ipv6()

    def attach(self, session: Session) -> None:
        self._network.attach(self.home.user, session.link)

    def resume(self) -> None:
        self._network.resume()

    def handle(self, message: Message, session: Session) -> None:
        match message:
            case Frame(data=data):
                self._network.frame(data)
            case PortsBound(sockets=sockets):
                self._network.bound(sockets)
            case SocketInputWanted():
                self._network.wanted(message)
            case NotAccepted(call=call):
                self._network.requeue_unaccepted(call)
            case ChoosePort(number=number, protocol=protocol, is_6=is_6):
                session.link.post(PortReply(number, free_port(self.home.user, protocol, is_6=is_6)))
            case CheckPort(number=number, protocol=protocol, address=address, options=options):
                is_taken = self._network.is_taken(protocol, address, options)
                session.link.post(PortReply(number, 0 if is_taken else address[1]))

    def release_closed(self) -> None:
        for kept in self._network.take_closed():
            self.home.close_in_deputies(kept.numbers)

    def pause(self) -> None:
        self._network.pause_input()

    async def settle(self, move: Move | None) -> None:
        await self._network.settled()

    def detach(self, dumped: Dumped | None) -> None:
        self._network.deliver_again(dumped.section(UnreadDatagrams).datagrams if dumped is not None else [])

    def returning(self, back: Return) -> ReturnSide:
        return ReturningInet(self.home, back, self._network)

    def killed(self) -> None:
        self._network.free_ports()

    def before_deputy_exit(self, ended: BodyEnded) -> None:
        if not ended.orphans:
            self._network.free_ports()

    async def flush(self) -> None:
        await self._network.flush()

    def close(self) -> None:
        self._network.close()
