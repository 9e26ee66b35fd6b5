"""Packets in a string of bytes: the length of each in front of it.  Pure."""

from __future__ import annotations

import struct

_LENGTH = struct.Struct("=I")
HEAD_BYTES = _LENGTH.size


def framed(packet: bytes) -> bytes:
    """One frame."""
    return _LENGTH.pack(len(packet)) + packet


def unframed(data: bytes) -> list[bytes]:
    """The packets of whole frames."""
    packets, at = [], 0
    while at < len(data):
        start = at + _LENGTH.size
        at = start + int(_LENGTH.unpack_from(data, at)[0])
        packets.append(data[start:at])
    return packets
