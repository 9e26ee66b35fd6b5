"""Looks up functions of the C library in the memory of a process.

Sources: elf(5); the layout of DT_GNU_HASH in glibc's elf/dl-lookup.c.
"""

import struct
from collections.abc import Collection, Iterable
from typing import Final

from migrated.patcher.library import Read
from migrated.probe.maps import Mapping

_HEADER: Final = struct.Struct("=32xQ16xH")  # e_phoff, e_phnum
_SEGMENT: Final = struct.Struct("=I12xQ16xQ8x")  # p_type, p_vaddr, p_memsz
_DYNAMIC: Final = struct.Struct("=qQ")
_SYMBOL: Final = struct.Struct("=IB3xQQ")  # st_name, st_info, st_value, st_size
_PT_DYNAMIC, _DT_STRTAB, _DT_SYMTAB, _DT_GNU_HASH, _STT_FUNC = 2, 5, 6, 0x6FFFFEF5, 2
_DYNAMIC_BYTES_MAX, _CHAIN_MAX = 4096, 256


def find_functions(read: Read, mappings: list[Mapping], code: Mapping, names: Collection[str]) -> dict[str, range]:
    """The addresses that each of these functions of the library `code` occupies.

    Raises ValueError if one is missing or the tables are damaged, and what `read` raises.
    """
    base = max(one.start for one in mappings if one.name == code.name and not one.offset and one.end <= code.end)
    found = exported_functions(read, base, code, names)
    if missing := [name for name in names if name not in found]:
        raise ValueError(f"it has no {missing[0]}")
    return found


def exported_functions(read: Read, base: int, code: Mapping, names: Iterable[str]) -> dict[str, range]:
    """Like `find_functions`, for a library that is loaded at `base`.  A function that it lacks is left out."""
    try:
        tables = _tables(read, base)
        found = {name: _lookup(read, base, tables, name) for name in names}
    except (struct.error, KeyError, ZeroDivisionError, OverflowError) as error:
        raise ValueError("its symbol table cannot be read") from error
    return {name: place for name, place in found.items() if code.start <= place.start < place.stop <= code.end}


def _tables(read: Read, base: int) -> dict[int, int]:
    """The addresses in the dynamic section, by tag.  The loader may or may not have relocated them."""
    offset, count = _HEADER.unpack(read(base, _HEADER.size))
    segments = {kind: place for kind, *place in _SEGMENT.iter_unpack(read(base + offset, count * _SEGMENT.size))}
    address, size = segments[_PT_DYNAMIC]
    entries = _DYNAMIC.iter_unpack(read(base + address, min(size, _DYNAMIC_BYTES_MAX)))
    return {tag: value if value >= base else base + value for tag, value in entries}


def _lookup(read: Read, base: int, tables: dict[int, int], name: str) -> range:
    def word(address: int) -> int:
        return int.from_bytes(read(address, 4), "little")

    wanted, hashed = name.encode() + b"\0", 5381
    for byte in name.encode():
        hashed = (hashed * 33 + byte) & 0xFFFF_FFFF
    bucket_count, first, filter_words = struct.unpack("=3I", read(tables[_DT_GNU_HASH], 12))
    buckets = tables[_DT_GNU_HASH] + 16 + 8 * filter_words
    start = word(buckets + 4 * (hashed % bucket_count))
    for index in range(start, start + _CHAIN_MAX) if start else ():
        text, info, value, size = _SYMBOL.unpack(read(tables[_DT_SYMTAB] + index * _SYMBOL.size, _SYMBOL.size))
        if info & 0xF == _STT_FUNC and read(tables[_DT_STRTAB] + text, len(wanted)) == wanted:
            return range(base + value, base + value + size)
        if word(buckets + 4 * (bucket_count + index - first)) & 1:  # the end of the chain
            break
    return range(0)
