"""Connects the pure membership core to sockets, the clock and netlink.

Each datagram is decrypted, parsed and passed to `Discovery`, whose effects are carried out here. No datagram can raise
an exception past this module: invalid ones are counted and dropped.
"""

import asyncio
import logging
import math
import socket
import time
from collections import Counter
from collections.abc import Callable, Iterable
from ipaddress import IPv4Address
from typing import Final, Literal

from omdiscd.core.discovery import Discovery
from omdiscd.core.effects import Effect, MemberChanged, Multicast, Report, Send
from omdiscd.core.member import Member, MemberState
from omdiscd.core.strangers import DatagramSource
from omdiscd.io.datagrams import UNICAST, DatagramSockets
from omdiscd.io.interfaces import Interface
from omdiscd.io.link_watch import LinkWatch
from omdiscd.wire.messages import MembershipMessage, decode_message, encode_message
from omdiscd.wire.seal import Drop, Opener, Sealer
from omprotocol.bounded_dict import BoundedDict
from omprotocol.errors import MosixError
from omprotocol.rhythm import next_beat

log = logging.getLogger(__name__)

TICKS_PER_PERIOD = 4
REPORT_S = 60.0
"""The minimum interval between two log lines of a kind that outsiders can cause."""
STRANGERS_KEPT = 16
STRANGER_S = 30.0
"""How long a daemon of another cluster counts as present after its last datagram."""
_CHANNELS: Final[tuple[Literal["discovery", "gossip"], ...]] = ("discovery", "gossip")

OnChange = Callable[[Member, MemberState | None], None]


class AddressChanged(Exception):
    """The primary address of this node changed, and with it its number: the daemon must start over."""


class Membership:
    """Runs `discovery` over `sockets`. `find_interfaces` returns those present now, the primary first."""

    def __init__(
        self,
        discovery: Discovery,
        sealer: Sealer,
        opener: Opener,
        find_interfaces: Callable[[], list[Interface]],
        period_s: float,
        on_change: OnChange,
    ) -> None:
        self.discovery = discovery
        self.drops: Counter[str] = Counter()
        self.sockets: DatagramSockets | None = None
        self.has_retired_key: Callable[[bytes, str, float], bool] = lambda _datagram, _address, _now: False
        """Sees each datagram of another cluster.  Its sender counts as a stranger unless this returns True."""
        self._sealer = sealer
        self._opener = opener
        self._find_interfaces = find_interfaces
        self._tick_s = period_s / TICKS_PER_PERIOD
        self._on_change = on_change
        self._primary = discovery.speech.me.addresses[0]
        self._broken_at = float("-inf")
        self._stranger_at = float("-inf")
        self._strangers: BoundedDict[str, float] = BoundedDict(STRANGERS_KEPT)
        self._heard_at: dict[tuple[int, str], float] = {}
        self._moved = asyncio.Event()

    async def run(self, sockets: DatagramSockets, ready: asyncio.Event) -> None:
        """Run the membership protocol until cancelled.

        Raises AddressChanged when this node has got another primary address, MosixError `port-in-use`.
        """
        self.sockets = sockets
        self._follow_interfaces()
        if self._find_interfaces() and not sockets.interfaces:
            message = "Unable to initialize network: the UDP port for gossip is in use on this address."
            raise MosixError("port-in-use", message)
        watch = LinkWatch(self._follow_interfaces)
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(watch.run(), name="link watch")
                group.create_task(self._restart_when_moved(), name="address watch")
                self._perform(self.discovery.start(time.monotonic()))
                ready.set()
                await self._tick_forever()
        except* AddressChanged as moved:
            raise AddressChanged from moved

    def leave(self) -> None:
        """Announce that this node is leaving, then stop sending and receiving."""
        self._perform(self.discovery.leave(time.monotonic()))
        self.sockets = None

    def counters(self) -> dict[str, int]:
        """Return everything counted about datagrams, by name."""
        total: Counter[str] = Counter(self.discovery.counts)
        total.update(self.drops)
        if self.sockets is not None:
            total.update(self.sockets.counts)
        return dict(sorted(total.items()))

    def strangers(self) -> list[str]:
        """The addresses from which a daemon with another key or label was heard recently. They can be forged."""
        recent = time.monotonic() - STRANGER_S
        return sorted(address for address, heard_at in self._strangers.items() if heard_at > recent)

    def paths_heard(self, node: int, since: float) -> list[str]:
        """The paths (see `omdiscd.io.datagrams`) on which `node` has been heard since the time `since`."""
        if self.sockets is not None:
            self.sockets.listen()
        return [path for path in (*_CHANNELS, UNICAST) if self._heard_at.get((node, path), -math.inf) >= since]

    def announce_on_every_path(self, node: int) -> None:
        """Announce this node on both channels of the group, and to that member alone."""
        member, announcement = self.discovery.roster.get(node), self.discovery.speech.announcement(time.monotonic())
        effects: list[Effect] = [Send(member.address, member.gossip_port, announcement)] if member else []
        if self.discovery.detector.uses_multicast:
            effects += [Multicast(channel, announcement) for channel in _CHANNELS]
        self._perform(effects)

    def gossip_to(self, nodes: Iterable[int]) -> None:
        """Send the load vector to these members now."""
        self._perform(self.discovery.gossip_to(nodes, time.monotonic()))

    def take(self, datagram: bytes, source: tuple[str, int], now: float, path: str = UNICAST) -> None:
        """Handle one received datagram. Never raises."""
        if self.sockets is None:
            return
        opened = self._opener.open(datagram, now)
        if isinstance(opened, Drop):
            self.drops[opened.value] += 1
            log.debug("membership.dropped", extra={"address": source[0], "why": opened.value})
            if opened is Drop.OTHER_CLUSTER:
                if self.has_retired_key(datagram, source[0], now):
                    return
                self._strangers[source[0]] = now
            if opened is not Drop.FOREIGN:
                self._report_stranger(opened, source[0], now)
            return
        message = decode_message(opened.message)
        if message is None:
            self.drops["unreadable"] += 1
            return
        self._heard_at[opened.header.node, path] = now
        self._strangers.pop(source[0], None)
        if log.isEnabledFor(logging.DEBUG):
            facts = {"kind": type(message).__name__, "node": opened.header.node, "address": source[0]}
            log.debug("membership.heard", extra=facts)
        try:
            origin = DatagramSource(int.from_bytes(socket.inet_aton(source[0]), "big"), source[1])
            self._perform(self.discovery.receive(opened.header, message, origin, now))
        except Exception:
            self.drops["broken"] += 1
            if now - self._broken_at > REPORT_S:
                self._broken_at = now
                log.exception("membership.broken", extra={"kind": type(message).__name__})

    def _report_stranger(self, drop: Drop, address: str, now: float) -> None:
        if now - self._stranger_at > REPORT_S:
            self._stranger_at = now
            facts = {"address": address, "why": drop.value, "so_far": self.drops[drop.value]}
            log.warning("membership.stranger", extra=facts)

    async def _tick_forever(self) -> None:
        while True:
            await next_beat(self._tick_s)
            if self.sockets is not None:
                self.sockets.listen()
            self._perform(self.discovery.tick(time.monotonic(), self._tick_s))

    async def _restart_when_moved(self) -> None:
        await self._moved.wait()
        raise AddressChanged

    def _follow_interfaces(self) -> bool:
        """Use the interfaces that are there now; False when not all of them could be opened."""
        if self.sockets is None:
            return True
        try:
            found = self._find_interfaces()
        except OSError:  # an interface vanished during the query
            return False
        if found and found[0].address != self._primary:
            if not any(interface.address == self._primary for interface in found):
                self._moved.set()
                return True
            found.sort(key=lambda interface: interface.address != self._primary)
        if self.sockets.follow(found):
            used = self.sockets.interfaces
            names = ",".join(interface.name for interface in used) or "none"
            log.info("network.interfaces", extra={"interfaces": names})
            if used:
                addresses = tuple(interface.address for interface in used)
                self._perform(self.discovery.interfaces_changed(addresses, time.monotonic()))
        return len(self.sockets.interfaces) == len(found)

    def _perform(self, effects: list[Effect]) -> None:
        for effect in effects:
            if log.isEnabledFor(logging.DEBUG) and isinstance(effect, Multicast | Send):
                log.debug("membership.says", extra={"kind": type(effect.message).__name__})
            match effect:
                case Multicast(channel=channel, message=message):
                    if self.sockets is not None:
                        self.sockets.multicast(channel, self._sealed(message))
                case Send(address=address, port=port, message=message):
                    if self.sockets is not None:
                        self.sockets.send(address, port, self._sealed(message))
                case MemberChanged(member=member, before=before):
                    self._changed(member, before)
                case Report(level=level, event=event, facts=facts):
                    shown = {k: str(IPv4Address(v)) if k == "address" else v for k, v in facts}
                    log.log(logging.WARNING if level == "warning" else logging.INFO, event, extra=shown)

    def _sealed(self, message: MembershipMessage) -> bytes:
        return self._sealer.seal(encode_message(message))

    def _changed(self, member: Member, before: MemberState | None) -> None:
        facts = {
            "node": member.node,
            "address": str(IPv4Address(member.address)),
            "before": before.value if before else "unknown",
            "state": member.state.value,
        }
        log.info("membership.changed", extra=facts)
        self._on_change(member, before)
