"""Length-prefixed framing of packets in a byte string.  Pure."""

import struct

_LENGTH = struct.Struct("=I")
HEAD_BYTES = _LENGTH.size


def framed(packet: bytes) -> bytes:
    """The packet with its length in front."""
    return _LENGTH.pack(len(packet)) + packet


def framed_pieces(data: bytes, piece_bytes: int) -> bytes:
    """Cut `data` into packets of `piece_bytes`, of which the last may be shorter, and frame them."""
    view, parts = memoryview(data), list[bytes | memoryview]()
    for at in range(0, len(data), piece_bytes):
        piece = view[at : at + piece_bytes]
        parts += _LENGTH.pack(len(piece)), piece
    return b"".join(parts)


def unframed(data: bytes) -> list[bytes]:
    """Split a sequence of complete frames into packets."""
    packets, at = [], 0
    while at < len(data):
        start = at + _LENGTH.size
        at = start + int(_LENGTH.unpack_from(data, at)[0])
        packets.append(data[start:at])
    return packets
