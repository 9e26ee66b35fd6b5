"""TCP and UDP in the home shim: connects the proxy of home_network.py to the steps of a move."""

import contextlib
from collections.abc import Iterator

from migrated.linux.ipv6 import has_ipv6
from migrated.relay.messages import Confirmation, ConfirmOutput
from migrated.resources.inet.addresses import Addresses
from migrated.resources.inet.home_network import HomeNetwork
from migrated.resources.inet.inherited import shared_reasons, take_sockets
from migrated.resources.inet.messages import (
    CheckPort,
    ChoosePort,
    Frame,
    InternalConnections,
    LastOutput,
    NetworkPlan,
    NotAccepted,
    OptionsChanged,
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
from migrated.resources.interface.return_side import GracePeriod, Return, ReturnSide
from migrated.wire.messages import BodyEnded, Message, Prepare

_NEXT_ATTEMPT_S = 2.0
"""A recall that has failed is attempted again within this time."""


class HomeInet(HomeSide):
    handles = (
        Frame,
        LastOutput,
        PortsBound,
        SocketInputWanted,
        NotAccepted,
        ChoosePort,
        CheckPort,
        ConfirmOutput,
        OptionsChanged,
    )

    def __init__(self, home: Home) -> None:
        super().__init__(home)
        self._network = HomeNetwork(home.relays.request_recall, home.linger)
        self._addresses = Addresses({}, {})
        self._accepting = GracePeriod()

    async def before_freeze(self, source: Session | None, *, is_dumped: bool) -> None:
        if source is None:
            self._addresses = home_addresses()
        else:
            self._network.pause_input()
            await self._network.settled()

    @contextlib.contextmanager
    def holding(self) -> Iterator[None]:
        with contextlib.closing(self._network):
            if reasons := uncarried_reasons(self.home.pids, self.home.tree.dormant):
                raise CannotMove(self.home.pid, reasons)
            self._network.keep(sockets := take_sockets(self.home.tree))
            if reasons := shared_reasons(sockets):
                raise CannotMove(self.home.pid, reasons)
            self._addresses.shared = self._network.shared
            yield

    def describe(self, prepare: Prepare, move: Move) -> None:
        if move.dumped is None:
            prepare.add(SocketStates(socket_states({pid: pid for pid in self.home.pids}, self.home.tree.dormant)))
        else:
            self._network.hold()
            self._addresses.inside = move.dumped.section(InternalConnections).inside
            prepare.add(move.dumped.section(SocketStates))
        prepare.add(NetworkPlan(self._addresses))
        prepare.jail["has_ipv6"] = has_ipv6()

    @contextlib.contextmanager
    def switching(self, session: Session, move: Move | None) -> Iterator[None]:
        dumped = None if move is None else move.dumped
        self._network.deliver_again([] if dumped is None else dumped.section(UnreadDatagrams).datagrams)
        self._network.attach(self.home.user, session.link)
        yield

    def resume(self) -> None:
        self._network.resume()

    def handle(self, message: Message, session: Session) -> None:
        match message:
            case Frame(data=data):
                self._network.frame(data)
            case ConfirmOutput(wanted=Confirmation.PACKETS):
                self._network.pass_output()
            case LastOutput():
                self._network.pause_input()
            case PortsBound(sockets=sockets):
                self._network.bound(sockets)
            case SocketInputWanted():
                self._network.wanted(message)
            case OptionsChanged():
                self._network.change_options(message)
            case NotAccepted(call=call):
                self._network.requeue_unaccepted(call)
            case ChoosePort(number=number, protocol=protocol, is_6=is_6):
                session.link.post(PortReply(number, free_port(self.home.user, protocol, is_6=is_6)))
            case CheckPort(number=number, protocol=protocol, address=address, options=options):
                is_taken = self._network.is_taken(protocol, address, options)
                session.link.post(PortReply(number, 0 if is_taken else address[1]))

    def needs_polls(self) -> bool:
        return self._network.needs_polls

    def poll(self) -> None:
        self._network.look_for_urgent_data()
        for kept in self._network.take_closed():
            self.home.close_in_deputies(kept.numbers)

    @contextlib.contextmanager
    def returning(self, back: Return) -> Iterator[ReturnSide]:
        side = ReturningInet(self.home, back, self._network, replaces_listeners=self._accepting.is_over)
        with contextlib.closing(side):
            if unaccepted := side.reasons():
                self._accepting.note_failure()
                self._network.hold_clients(_NEXT_ATTEMPT_S)
            back.reasons += unaccepted
            yield side

    @contextlib.contextmanager
    def ending(self, ended: BodyEnded | None) -> Iterator[None]:
        yield
        if ended is None or not ended.orphans:
            self._network.free_ports()
