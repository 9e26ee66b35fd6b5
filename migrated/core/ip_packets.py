"""Parsing and building the IP packets of a TUN device, as far as a relay needs to.  Pure.

A frame is a 10-byte virtio_net_hdr followed by one IPv4 or IPv6 packet.  TCP and UDP checksums are left to the kernel
(VIRTIO_NET_HDR_F_NEEDS_CSUM), so between two TUN devices they are never computed.
Sources: include/uapi/linux/virtio_net.h, RFC 791, 8200, 9293, 768, 792, 4443.
"""

import functools
import struct
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import NamedTuple

TCP, UDP = 6, 17
FIN, SYN, RST, ACK = 1, 2, 4, 16
HEADER_BYTES = 10
CLOSED_PEER_PORTS = range(1, 1024)
"""Ports of the dummy peers that restored, already closed connections get.  Such a peer only acknowledges a FIN."""
_ICMP, _ICMP6 = 1, 58
_PLAIN = bytes(HEADER_BYTES)
_NEEDS_CHECKSUM = 1
_HOP_LIMIT = 64
_QUOTED_BYTES = 512
_LOOPBACK_6 = IPv6Address("::1").packed
_ETHERNET_6 = bytes(12) + b"\x86\xdd"

Address = tuple[str, int]
"""A numeric host and a port, as in the socket module."""


class Packet(NamedTuple):
    """The header fields of a TCP segment or UDP datagram.  Hosts are raw addresses of 4 or 16 bytes."""

    protocol: int
    source: bytes
    target: bytes
    source_port: int
    target_port: int
    flags: int
    start: int
    """The offset of the TCP or UDP header in the frame."""

    @property
    def opens(self) -> bool:
        """Whether this is the SYN that opens a connection."""
        return self.protocol == TCP and self.flags & (SYN | ACK | RST) == SYN

    @property
    def accepts(self) -> bool:
        """Whether this is the answer to such a SYN."""
        return self.protocol == TCP and self.flags & (SYN | ACK | RST) == SYN | ACK

    @property
    def origin(self) -> Address:
        """The source address in the socket module's form."""
        return _text_of(self.source), self.source_port

    @property
    def destination(self) -> Address:
        """The target address in the socket module's form."""
        return _text_of(self.target), self.target_port


@functools.lru_cache(maxsize=256)
def _text_of(host: bytes) -> str:
    return str(ip_address(host))


def parse(frame: bytes) -> Packet | None:
    """Parse a frame; None for anything but an unfragmented TCP segment or UDP datagram."""
    try:
        if frame[HEADER_BYTES] >> 4 == 4:
            (fragment,) = struct.unpack_from("!H", frame, HEADER_BYTES + 6)
            if fragment & 0x3FFF:
                return None
            protocol, start = frame[HEADER_BYTES + 9], HEADER_BYTES + (frame[HEADER_BYTES] & 15) * 4
            source, target = frame[HEADER_BYTES + 12 : HEADER_BYTES + 16], frame[HEADER_BYTES + 16 : HEADER_BYTES + 20]
        else:
            protocol, start = frame[HEADER_BYTES + 6], HEADER_BYTES + 40
            source, target = frame[HEADER_BYTES + 8 : HEADER_BYTES + 24], frame[HEADER_BYTES + 24 : HEADER_BYTES + 40]
        if protocol not in (TCP, UDP) or start < HEADER_BYTES + 20:  # no IP header is shorter
            return None
        near, far = struct.unpack_from("!HH", frame, start)
        return Packet(protocol, source, target, near, far, frame[start + 13] if protocol == TCP else 0, start)
    except IndexError, struct.error:
        return None


def payload(packet: Packet, frame: bytes) -> bytes:
    """The payload of a UDP datagram."""
    return frame[packet.start + 8 :]


def only_acknowledges(packet: Packet, frame: bytes) -> bool:
    """Whether a TCP segment has neither data nor SYN, FIN or RST, as a window probe."""
    return not packet.flags & (SYN | FIN | RST) and len(frame) <= packet.start + (frame[packet.start + 12] >> 4) * 4


def datagram(source: Address, target: Address, data: bytes) -> bytes:
    """Build the frame of a UDP datagram.  Raises ValueError if the hosts differ in address family."""
    header = struct.pack("!HHHH", source[1], target[1], 8 + len(data), 0)
    return _packet(ip_address(source[0]), ip_address(target[0]), UDP, header + data, 6)


def is_loopback_6(frame: bytes) -> bool:
    """Whether the frame is addressed to ::1, which IPv6 accepts from the loopback interface only."""
    return frame[HEADER_BYTES] >> 4 == 6 and frame[HEADER_BYTES + 24 : HEADER_BYTES + 40] == _LOOPBACK_6


def target_of(frame: bytes) -> bytes:
    """The destination address of a frame of any protocol."""
    start, size = (HEADER_BYTES + 16, 4) if frame[HEADER_BYTES] >> 4 == 4 else (HEADER_BYTES + 24, 16)
    return frame[start : start + size]


def group_of(frame: bytes) -> bytes | None:
    """The multicast group to which the frame is addressed; None if it is not multicast."""
    target = target_of(frame)
    is_group = target[0] == 0xFF if len(target) == 16 else 224 <= target[0] < 240
    return target if is_group else None


def on_ethernet(frame: bytes) -> bytes:
    """Add to an IPv6 frame the Ethernet header that a packet socket (PACKET_VNET_HDR) on loopback expects."""
    flags, segments, header, size, start, at = struct.unpack_from("=BBHHHH", frame)
    if flags & _NEEDS_CHECKSUM:
        start = min(start + len(_ETHERNET_6), 0xFFFF)  # the kernel rejects an offset beyond the packet
    if segments:
        header = min(header + len(_ETHERNET_6), 0xFFFF)
    return struct.pack("=BBHHHH", flags, segments, header, size, start, at) + _ETHERNET_6 + frame[HEADER_BYTES:]


def finish_checksum(frame: bytes) -> bytes:
    """Turn a frame from `datagram` into a plain IP packet with its checksum filled in."""
    start, at = struct.unpack_from("=HH", frame, 6)
    packet = frame[HEADER_BYTES:]
    checksum = _checksum(packet[start:]) or 0xFFFF
    return packet[: start + at] + struct.pack("!H", checksum) + packet[start + at + 2 :]


def reset_for(packet: Packet, frame: bytes) -> bytes:
    """Build the RST that refuses the SYN in `frame`."""
    (sequence,) = struct.unpack_from("!I", frame, packet.start + 4)
    return _bare_segment(packet, 0, sequence + 1, RST | ACK)


def is_for_closed_peer(packet: Packet) -> bool:
    """Whether the packet may be for a dummy peer, which answers the FIN of a connection that closed before the move.

    Such a peer has the sender's own address and one of CLOSED_PEER_PORTS; see images/tcp.py.
    """
    return packet.protocol == TCP and packet.target_port in CLOSED_PEER_PORTS and packet.target == packet.source


def fin_ack(packet: Packet, frame: bytes) -> bytes:
    """Build the reply to a FIN: it acknowledges the FIN and closes this direction too."""
    sequence, acknowledged, offset = struct.unpack_from("!IIB", frame, packet.start + 4)
    data_bytes = len(frame) - packet.start - (offset >> 4) * 4
    return _bare_segment(packet, acknowledged, sequence + data_bytes + 1, FIN | ACK)


def _bare_segment(answered: Packet, sequence: int, acknowledged: int, flags: int) -> bytes:
    ports = answered.target_port, answered.source_port
    numbers = sequence, acknowledged & 0xFFFFFFFF
    header = struct.pack("!HHIIBBHHH", *ports, *numbers, 5 << 4, flags, 0, 0, 0)
    return _packet(ip_address(answered.target), ip_address(answered.source), TCP, header, 16)


def unreachable(packet: Packet, frame: bytes, code: int) -> bytes:
    """Build an ICMP "destination unreachable" for the packet.  `code` is IPv4's: 0 network, 1 host, 3 port."""
    quoted = frame[HEADER_BYTES : HEADER_BYTES + _QUOTED_BYTES]
    source, target = ip_address(packet.target), ip_address(packet.source)
    if isinstance(source, IPv4Address):
        message = struct.pack("!BBHI", 3, code, 0, 0) + quoted
        return _packet(source, target, _ICMP, _with_checksum(message, b""), None)
    message = struct.pack("!BBHI", 1, {0: 0, 1: 3, 3: 4}[code], 0, 0) + quoted
    pseudo = source.packed + target.packed + struct.pack("!II", len(message), _ICMP6)
    return _packet(source, target, _ICMP6, _with_checksum(message, pseudo), None)


def _packet(
    source: IPv4Address | IPv6Address,
    target: IPv4Address | IPv6Address,
    protocol: int,
    segment: bytes,
    checksum_at: int | None,
) -> bytes:
    """Wrap `segment` in a frame.  `checksum_at`: the offset of a checksum field that the kernel is to complete."""
    if source.version != target.version:
        raise ValueError("a packet has one family")
    if source.version == 4:
        fields = (0x45, 0, 20 + len(segment), 0, 0x4000, _HOP_LIMIT, protocol, 0)
        bare = struct.pack("!BBHHHBBH", *fields) + source.packed + target.packed
        head = bare[:10] + struct.pack("!H", _checksum(bare)) + bare[12:]
    else:
        head = struct.pack("!IHBB", 6 << 28, len(segment), protocol, _HOP_LIMIT) + source.packed + target.packed
    if checksum_at is None:
        return _PLAIN + head + segment
    pseudo = source.packed + target.packed + struct.pack("!II", len(segment), protocol)
    partial = struct.pack("!H", _checksum(pseudo) ^ 0xFFFF)
    offload = struct.pack("=BBHHHH", _NEEDS_CHECKSUM, 0, 0, 0, len(head), checksum_at)
    return offload + head + segment[:checksum_at] + partial + segment[checksum_at + 2 :]


def _with_checksum(message: bytes, pseudo: bytes) -> bytes:
    return message[:2] + struct.pack("!H", _checksum(pseudo + message)) + message[4:]


def _checksum(data: bytes) -> int:
    total: int = sum(struct.unpack(f"!{(len(data) + 1) // 2}H", data + b"\0" * (len(data) % 2)))
    while total >> 16:
        total = (total & 0xFFFF) + (total >> 16)
    return total ^ 0xFFFF
