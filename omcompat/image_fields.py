"""The hand-written protobuf parser of release 0.1.0.

Nothing in openMosix uses it.  It is kept only because these functions were public; new code uses `image`.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path

from migrated.images.image import HEADER_BYTES

_ENTRY_LIMIT_BYTES = 16 << 20
_VARINT, _FIXED64, _BYTES, _FIXED32 = 0, 1, 2, 5


def rewrite(path: Path, change: Callable[[bytes], bytes]) -> None:
    """Apply `change` to each message of an image file without payloads.  Does nothing if the file is missing."""
    try:
        raw = path.read_bytes()
    except FileNotFoundError:
        return
    if (changed := rewritten(path.name, raw, change)) != raw:
        path.write_bytes(changed)


def filter_entries(path: Path, is_kept: Callable[[bytes], bool]) -> None:
    """Keep only the messages for which `is_kept` is true, in an image file without payloads."""
    path.write_bytes(filtered(path.name, path.read_bytes(), is_kept))


def filtered(name: str, raw: bytes, is_kept: Callable[[bytes], bool]) -> bytes:
    """Like `filter_entries`, for the image `raw`, called `name`.  ValueError when it is cut short."""
    kept = filter(is_kept, entries(name, raw))
    return raw[: _header_bytes(name)] + b"".join(struct.pack("<I", len(entry)) + entry for entry in kept)


def rewritten(name: str, raw: bytes, change: Callable[[bytes], bytes]) -> bytes:
    """The image `raw`, called `name`, with each message replaced.  ValueError when it is cut short."""
    changed = [change(entry) for entry in entries(name, raw)]
    return raw[: _header_bytes(name)] + b"".join(struct.pack("<I", len(entry)) + entry for entry in changed)


def rewrite_core(path: Path, change: Callable[[bytes], bytes]) -> bool:
    """Replace the one message of a core image by the result of `change`; return whether it differs."""
    raw = path.read_bytes()
    (length,) = struct.unpack_from("<I", raw, HEADER_BYTES)
    start = HEADER_BYTES + 4
    core = raw[start : start + length]
    changed = change(core)
    if changed == core:
        return False
    temporary = path.with_suffix(".new")
    temporary.write_bytes(raw[:HEADER_BYTES] + struct.pack("<I", len(changed)) + changed + raw[start + length :])
    os.replace(temporary, path)
    return True


def read_entries(path: str) -> list[bytes]:
    """The protobuf messages of an image file. ValueError when it is cut short."""
    with open(path, "rb") as file:
        return entries(os.path.basename(path), file.read())


def first_entry(path: Path) -> bytes:
    """The first message of an image, whatever comes after it.  ValueError when there is none."""
    with path.open("rb") as file:
        head = file.read(HEADER_BYTES + 4)
        if len(head) < HEADER_BYTES + 4:
            raise ValueError(f"{path.name} is cut short")
        return file.read(min(int.from_bytes(head[HEADER_BYTES:], "little"), _ENTRY_LIMIT_BYTES))


def entries(name: str, raw: bytes) -> list[bytes]:
    """The protobuf messages of the image `raw`, called `name`. ValueError when it is cut short."""
    found = []
    at = _header_bytes(name)
    while at < len(raw):
        if at + 4 > len(raw):
            raise ValueError(f"{name} is cut short")
        (length,) = struct.unpack_from("<I", raw, at)
        at += 4
        if length > _ENTRY_LIMIT_BYTES or at + length > len(raw):
            raise ValueError(f"{name} is cut short")
        found.append(raw[at : at + length])
        at += length
    return found


def fields(message: bytes) -> Iterator[tuple[int, int, int | bytes]]:
    """(field number, wire type, value) of each field; a varint is an int, everything else bytes."""
    at, end = 0, len(message)
    while at < end:
        key, at = read_varint(message, at)
        value, at = _value(message, at, key & 7)
        yield key >> 3, key & 7, value


def numbers_of(message: bytes) -> dict[int, int]:
    """The fields of a message that are numbers."""
    return {number: value for number, _, value in fields(message) if isinstance(value, int)}


def set_varints(message: bytes, values: Mapping[int, int]) -> bytes:
    """The message with these varint fields changed where they occur; everything else byte for byte the
    same.
    """
    out = bytearray()
    at = 0
    while at < len(message):
        start = at
        key, after_key = read_varint(message, at)
        _, at = _value(message, after_key, key & 7)
        if key & 7 == _VARINT and key >> 3 in values:
            out += message[start:after_key] + write_varint(values[key >> 3])
        else:
            out += message[start:at]
    return bytes(out)


def replace_bytes(message: bytes, number: int, change: Callable[[bytes], bytes]) -> bytes:
    """The message with the content of its embedded fields `number` changed; everything else byte for byte the same."""
    out = bytearray()
    at = 0
    while at < len(message):
        start = at
        key, after_key = read_varint(message, at)
        value, at = _value(message, after_key, key & 7)
        if key >> 3 == number and isinstance(value, bytes) and key & 7 == _BYTES:
            content = change(value)
            out += message[start:after_key] + write_varint(len(content)) + content
        else:
            out += message[start:at]
    return bytes(out)


def without_field(message: bytes, number: int) -> bytes:
    """The message without its fields `number`; everything else byte for byte the same."""
    out = bytearray()
    at = 0
    while at < len(message):
        start = at
        key, after_key = read_varint(message, at)
        _, at = _value(message, after_key, key & 7)
        if key >> 3 != number:
            out += message[start:at]
    return bytes(out)


def read_varint(raw: bytes, at: int) -> tuple[int, int]:
    """Decode the varint at `at`; return its value and the next position.  Raises ValueError if it is malformed."""
    value = 0
    for index in range(10):
        if at + index >= len(raw):
            break
        byte = raw[at + index]
        value |= (byte & 0x7F) << (7 * index)
        if byte < 0x80:
            return value & (1 << 64) - 1, at + index + 1
    raise ValueError("a number in an image is cut short")


def write_varint(value: int) -> bytes:
    """The varint of 0 <= value < 2**64."""
    out = bytearray()
    while value > 0x7F:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)
    return bytes(out)


def _header_bytes(name: str) -> int:
    """The size of an image's header.  That of inventory.img is shorter: it lacks the common magic number."""
    return 4 if name == "inventory.img" else HEADER_BYTES


def _value(raw: bytes, at: int, kind: int) -> tuple[int | bytes, int]:
    if kind == _VARINT:
        return read_varint(raw, at)
    if kind == _BYTES:
        length, at = read_varint(raw, at)
    elif kind in (_FIXED32, _FIXED64):
        length = 4 if kind == _FIXED32 else 8
    else:
        raise ValueError(f"an image holds a field of unknown kind {kind}")
    if at + length > len(raw):
        raise ValueError("a field in an image is cut short")
    return raw[at : at + length], at + length
