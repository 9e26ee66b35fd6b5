"""MessagePack for records that contain file names, which need not be valid UTF-8.  Pure.

Python represents such names as strings with lone surrogates (PEP 383), which MessagePack rejects.  A record that
contains one is prefixed with a byte that MessagePack never uses, and the raw bytes of all its strings are stored as if
they were Latin-1.
"""

from typing import Final

import msgspec

from omprotocol.nested_strings import map_strings
from omprotocol.reason import as_text

_MARK: Final = b"\xc1"
_BINARY_TYPES: Final = (bytes, bytearray, memoryview)
_NAME_CODEC: Final = "utf-8", "surrogateescape"
_encode: Final = msgspec.msgpack.Encoder(enc_hook=as_text).encode


def encode(record: object) -> bytes:
    """Encode a record.  The result is plain MessagePack unless one of its strings is not valid Unicode."""
    try:
        return _encode(record)
    except UnicodeEncodeError:
        plain = msgspec.to_builtins(record, builtin_types=_BINARY_TYPES, enc_hook=as_text)
        return _MARK + _encode(map_strings(plain, lambda text: text.encode(*_NAME_CODEC).decode("latin-1")))


def decode[Record](data: bytes | memoryview, decoder: msgspec.msgpack.Decoder[Record]) -> Record:
    """Decode the result of `encode` into the record type of `decoder`.

    Raises msgspec.MsgspecError, ValueError, RecursionError.
    """
    if data[:1] != _MARK:
        return decoder.decode(data)
    plain = map_strings(msgspec.msgpack.decode(data[1:]), lambda text: text.encode("latin-1").decode(*_NAME_CODEC))
    record: Record = msgspec.convert(plain, decoder.type, builtin_types=_BINARY_TYPES)
    return record
