"""The ELF image of a vdso, which comes from another node or out of a user's process.

Of a program, only the first five bytes are read, and compared with a constant.
"""

import struct

from migrated.core.vdso_image import CLOCK_GETTIME, can_replace, entry_points, proxy_of


def _smallest_vdso() -> bytes:
    section = struct.Struct("=4xI16xQQI20x")
    header = struct.pack("=40sQ12xH2x", b"\x7fELF\x02", 64, 2)
    symbol, names = struct.pack("=IB3xQ8x", 0, 0x12, 16), CLOCK_GETTIME.encode() + b"\0"
    symbols_at = len(header) + 2 * section.size
    sections = section.pack(11, symbols_at, len(symbol), 1) + section.pack(3, symbols_at + len(symbol), len(names), 0)
    return header + sections + symbol + names


SEEDS = [_smallest_vdso()]


def run(data: bytes) -> bool:
    try:
        names = entry_points(data)
    except OSError:
        return False
    assert all(0 <= offset < len(data) for offset in names.values())
    can_replace(data, SEEDS[0])
    assert len(proxy_of(data, SEEDS[0], 1 << 46)) == len(data)
    return True
