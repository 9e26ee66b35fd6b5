"""MessagePack for records with names of files in them, which need not be UTF-8.  Pure.

Python has such names as text with lone surrogates (PEP 383), and MessagePack takes no such text.  A record that has one
begins with a byte that MessagePack never uses, and has the bytes of all its texts as if they were Latin-1.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, TypeVar

import msgspec

_Record = TypeVar("_Record")
_MARK: Final = b"\xc1"
_AS_THEY_ARE: Final = (bytes, bytearray, memoryview)
_NAMES: Final = "utf-8", "surrogateescape"
_encode: Final = msgspec.msgpack.Encoder().encode


def encode(record: object) -> bytes:
    """Plain MessagePack, unless one of its texts is no Unicode."""
    try:
        return _encode(record)
    except UnicodeEncodeError:
        plain = msgspec.to_builtins(record, builtin_types=_AS_THEY_ARE)
        return _MARK + _encode(_with_texts(plain, lambda text: text.encode(*_NAMES).decode("latin-1")))


def decode(data: bytes | memoryview, decoder: msgspec.msgpack.Decoder[_Record]) -> _Record:
    """What `encode` was given, as the type of `decoder`.  Raises msgspec.MsgspecError, ValueError, RecursionError."""
    if data[:1] != _MARK:
        return decoder.decode(data)
    plain = _with_texts(msgspec.msgpack.decode(data[1:]), lambda text: text.encode("latin-1").decode(*_NAMES))
    record: _Record = msgspec.convert(plain, decoder.type, builtin_types=_AS_THEY_ARE)
    return record


def _with_texts(value: Any, change: Callable[[str], str]) -> Any:
    match value:
        case str():
            return change(value)
        case list() | tuple():
            return tuple(_with_texts(item, change) for item in value)
        case dict():
            return {_with_texts(key, change): _with_texts(item, change) for key, item in value.items()}
    return value
