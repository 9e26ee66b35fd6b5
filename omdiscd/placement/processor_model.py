"""A checksum of what `-march=native` depends on: the processor's model, caches and instruction sets."""

import itertools
import zlib
from typing import Final

from migrated.linux.cpuid import this_processor

_FIELDS: Final = ("vendor_id", "cpu family", "model", "cache size")


def processor_model() -> int | None:
    """None if it cannot be found out."""
    try:
        with open("/proc/cpuinfo", encoding="ascii", errors="replace") as file:
            lines = [line for line in itertools.takewhile(str.strip, file) if line.split("\t")[0] in _FIELDS]
        return zlib.crc32(repr((lines, this_processor())).encode())
    except OSError:
        return None
