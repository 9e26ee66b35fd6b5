"""Listens for the cluster's datagrams on all interfaces, with a packet socket, which sees them before the firewall.

That tells a daemon on the wrong interface from one behind a closed firewall.  Nothing is sent but IGMP reports.
"""

import contextlib
import ctypes
import socket
import struct
import time
from collections.abc import Sequence
from typing import NamedTuple

from migrated.linux.poll import readable
from omdiscd.configuration.config import NetworkSection
from omdiscd.io.interfaces import Interface
from omdiscd.wire.header import DATAGRAM_LIMIT_BYTES, MAGIC
from omdiscd.wire.seal import Opened, Opener

_ETH_P_IP = 0x0800
_SO_ATTACH_FILTER = 26
_UDP_HEADER_BYTES = 8
_PACKET_BYTES = 60 + _UDP_HEADER_BYTES + DATAGRAM_LIMIT_BYTES
_FILTER = (
    (0x30, 0, 0, 9),  # ldb [9]: the protocol
    (0x15, 0, 4, socket.IPPROTO_UDP),  # jne: drop
    (0xB1, 0, 0, 0),  # ldx 4 * ([0] & 15): the length of the IP header
    (0x40, 0, 0, _UDP_HEADER_BYTES),  # ld [x + 8]
    (0x15, 0, 1, MAGIC),  # jne: drop
    (0x06, 0, 0, _PACKET_BYTES),  # accept
    (0x06, 0, 0, 0),  # drop
)
"""Classic BPF, so that the machine's other traffic costs the daemon nothing."""


class Overheard(NamedTuple):
    """A node with this cluster's key, and the interface on which its datagram has arrived."""

    node: int
    interface: str


def overhear(
    network: NetworkSection, key: bytes, own_boot_id: bytes, interfaces: Sequence[Interface], duration_s: float
) -> set[Overheard]:
    """The other nodes whose datagrams arrive for the ports of `network`.  Blocks for `duration_s`.  Raises OSError."""
    opener, group, found = Opener(key, network.label), socket.inet_aton(network.group), set()
    targets = {one.address.to_bytes(4) for one in interfaces} | ({group} if network.multicast else set())
    with (
        socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(_ETH_P_IP)) as tap,
        socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as member,
    ):
        _attach_filter(tap)
        for interface in interfaces if network.multicast else ():
            request = struct.pack("@4s4xi", group, interface.index)
            with contextlib.suppress(OSError):  # it is gone, or one more than a socket may join on
                member.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, request)
        end_s = time.monotonic() + duration_s
        while (left_s := end_s - time.monotonic()) > 0 and readable([tap], left_s):
            packet, (name, *_) = tap.recvfrom(_PACKET_BYTES)
            udp = packet[(packet[0] & 15) * 4 :]
            if packet[16:20] in targets and int.from_bytes(udp[2:4]) in (network.discovery_port, network.gossip_port):
                opened = opener.open(udp[_UDP_HEADER_BYTES : int.from_bytes(udp[4:6])], time.monotonic())
                if isinstance(opened, Opened) and opened.header.boot_id != own_boot_id:
                    found.add(Overheard(opened.header.node, name))
    return found


def _attach_filter(tap: socket.socket) -> None:
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *instruction) for instruction in _FILTER))
    tap.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, struct.pack("HP", len(_FILTER), ctypes.addressof(code)))
