"""The IP packets of a guest, and the answers that home builds from them."""

import struct

from migrated.core import ip_packets

_DATAGRAMS = [ip_packets.datagram((host, 1025), (host, 53), bytes(20)) for host in ("10.0.0.1", "::1")]


def _as_tcp(datagram: bytes, protocol_at: int, flags: int) -> bytes:
    frame = bytearray(datagram)
    frame[ip_packets.HEADER_BYTES + protocol_at] = ip_packets.TCP
    struct.pack_into("BB", frame, len(frame) - 16, 5 << 4, flags)
    return bytes(frame)


SEEDS = _DATAGRAMS + [
    _as_tcp(datagram, protocol_at, flags)
    for datagram, protocol_at in zip(_DATAGRAMS, (9, 6), strict=True)
    for flags in (ip_packets.SYN, ip_packets.FIN)
]


def run(data: bytes) -> bool:
    if (packet := ip_packets.parse(data)) is None:
        return False
    assert packet.origin[1] == packet.source_port
    assert packet.destination[1] == packet.target_port
    ip_packets.group_of(data)
    ip_packets.unreachable(packet, data, 3)
    if ip_packets.is_loopback_6(data):
        ip_packets.on_ethernet(data)
    if packet.protocol == ip_packets.TCP:
        ip_packets.only_acknowledges(packet, data)
        assert ip_packets.parse(ip_packets.reset_for(packet, data))
        assert ip_packets.parse(ip_packets.fin_ack(packet, data))
    return True
