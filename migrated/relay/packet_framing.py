"""Length-prefixed framing of packets in a byte string.  Pure."""

from __future__ import annotations

import struct

_LENGTH = struct.Struct("=I")
HEAD_BYTES = _LENGTH.size


def framed(packet: bytes) -> bytes:
    """The packet with its length in front."""
    return _LENGTH.pack(len(packet)) + packet


def unframed(data: bytes) -> list[bytes]:
    """Split a sequence of complete frames into packets."""
    packets, at = [], 0
    while at < len(data):
        start = at + _LENGTH.size
        at = start + int(_LENGTH.unpack_from(data, at)[0])
        packets.append(data[start:at])
    return packets
