"""A LAN of membership cores with a virtual clock: deterministic, no sockets, no sleeping.

Carries datagrams between `Discovery` objects with a fixed delay, and can simulate loss, partitions and stalled nodes. A
stalled node reads its socket's buffered datagrams when it resumes.
"""

import heapq
from dataclasses import dataclass, field
from ipaddress import IPv4Address
from random import Random

from omdiscd.core.discovery import Discovery
from omdiscd.core.effects import Effect, MemberChanged, Multicast, Report, Send
from omdiscd.core.member import MemberState, Timings
from omdiscd.core.strangers import DatagramSource
from omdiscd.wire.header import DatagramHeader
from omdiscd.wire.messages import Announce, MembershipMessage, decode_message, encode_message

TICK_S = 0.25
DELAY_S = 0.001
PORT = 5428
BUFFERED_MAX = 256
"""Datagrams that a socket keeps for a process that does not read."""

type Datagram = tuple[DatagramHeader, bytes, DatagramSource]
"""A datagram in transit: header, plaintext and source."""


def low_16(address: int) -> int:
    """openMosix's rule: the node number is the last two octets of the address."""
    return address & 0xFFFF


def ip(text: str) -> int:
    """Return an IPv4 address as an integer."""
    return int(IPv4Address(text))


@dataclass(eq=False)
class Host:
    """One start of one daemon."""

    address: int
    boot_id: bytes
    core: Discovery
    counter: int = 0
    is_stopped: bool = False
    is_gone: bool = False
    buffered: list[Datagram] = field(default_factory=list)
    reports: list[Report] = field(default_factory=list)
    changes: list[MemberChanged] = field(default_factory=list)
    deaths: list[tuple[float, int]] = field(default_factory=list)
    """(time, node) for each node that this host declared dead."""

    def state_of(self, node: int) -> MemberState | None:
        """How this host sees a node."""
        member = self.core.roster.get(node)
        return member.state if member else None

    def present(self) -> set[int]:
        """The nodes this host counts as up."""
        return {member.node for member in self.core.roster.present()}


class VirtualLan:
    """All hosts and the datagrams under way. With `keeps_log` every datagram and its target stay in `log`."""

    def __init__(self, seed: int = 0, uses_multicast: bool = True, keeps_log: bool = True) -> None:
        self.rng = Random(seed)
        self.now = 1000.0
        self.hosts: list[Host] = []
        self.loss = 0.0
        self.cut: set[frozenset[int]] = set()
        self.uses_multicast = uses_multicast
        self.log: list[tuple[DatagramHeader, bytes, DatagramSource, int]] = []
        self._keeps_log = keeps_log
        self._events: list[tuple[float, int, list[Host], Datagram | None]] = []
        self._order = 0

    def start(self, address: str, seeds: tuple[str, ...] = (), timings: Timings | None = None, number: int = 0) -> Host:
        """Start a daemon at an address; `number` overrides the rule of the last two octets."""
        me = Announce((ip(address),), PORT, 4660, "host", "0.1", 0, 0)
        boot_id = self.rng.randbytes(16)
        core = Discovery(
            number or low_16(ip(address)),
            boot_id,
            me,
            low_16,
            Random(self.rng.random()),
            self.now,
            timings=timings,
            seeds=tuple((ip(seed), PORT) for seed in seeds),
            uses_multicast=self.uses_multicast,
        )
        host = Host(ip(address), boot_id, core)
        self.hosts.append(host)
        self._carry_out(host, core.start(self.now))
        self._push(self.now + self.rng.random() * TICK_S, [host], None)
        return host

    def kill(self, host: Host) -> None:
        """Crash a daemon, so that it sends no `Leave`."""
        host.is_gone = True
        self.hosts.remove(host)

    def leave(self, host: Host) -> None:
        """Shut a daemon down cleanly."""
        self._carry_out(host, host.core.leave(self.now))
        self.kill(host)

    def separate(self, one: Host, other: Host) -> None:
        """Cut the link between two hosts."""
        self.cut.add(frozenset((one.address, other.address)))

    def run(self, seconds: float) -> None:
        """Let virtual time pass."""
        until = self.now + seconds
        while self._events and self._events[0][0] <= until:
            self.now, _order, hosts, datagram = heapq.heappop(self._events)
            if datagram is None:
                self._tick(hosts[0])
                continue
            header, data, source = datagram
            message = decode_message(data)
            assert message is not None
            for host in hosts:
                if host.is_stopped:
                    if len(host.buffered) < BUFFERED_MAX:
                        host.buffered.append(datagram)
                elif not host.is_gone:
                    self._carry_out(host, host.core.receive(header, message, source, self.now))
        self.now = until

    def deliver(self, host: Host, header: DatagramHeader, data: bytes, source: DatagramSource) -> None:
        """Deliver one decrypted datagram to a host."""
        message = decode_message(data)
        assert message is not None
        self._carry_out(host, host.core.receive(header, message, source, self.now))

    def _tick(self, host: Host) -> None:
        if host.is_gone:
            return
        if not host.is_stopped:
            buffered, host.buffered = host.buffered, []
            for datagram in buffered:
                self.deliver(host, *datagram)
            self._carry_out(host, host.core.tick(self.now, TICK_S))
        self._push(self.now + TICK_S, [host], None)

    def _carry_out(self, host: Host, effects: list[Effect]) -> None:
        for effect in effects:
            match effect:
                case Multicast(message=message):
                    self._send(host, message, [h for h in self.hosts if h is not host])
                case Send(address=address, message=message):
                    self._send(host, message, [h for h in self.hosts if h.address == address])
                case Report():
                    host.reports.append(effect)
                case MemberChanged(member=member):
                    host.changes.append(effect)
                    if member.state is MemberState.DEAD:
                        host.deaths.append((self.now, member.node))

    def _send(self, sender: Host, message: MembershipMessage, targets: list[Host]) -> None:
        sender.counter += 1
        header = DatagramHeader(0, sender.core.node, sender.boot_id, sender.counter)
        datagram = (header, encode_message(message), DatagramSource(sender.address, PORT))
        if self._keeps_log:
            self.log += [(*datagram, target.address) for target in targets]
        if self.loss:
            targets = [target for target in targets if self.rng.random() >= self.loss]
        if self.cut:
            targets = [target for target in targets if frozenset((sender.address, target.address)) not in self.cut]
        if targets:
            self._push(self.now + DELAY_S, targets, datagram)

    def _push(self, at: float, hosts: list[Host], datagram: Datagram | None) -> None:
        self._order += 1
        heapq.heappush(self._events, (at, self._order, hosts, datagram))
