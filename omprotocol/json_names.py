"""JSON for values that contain names, which need not be UTF-8.  Pure.

Python represents each byte of a name that is not UTF-8 as a lone surrogate (PEP 383).  JSON can carry one as an escape,
such as "\\udce9".  The `json` module accepts that, but msgspec does not, so only such values take the slower way.
"""

import json
from typing import Final

import msgspec

from omprotocol.reason import as_text

_encode: Final = msgspec.json.Encoder(enc_hook=as_text).encode


def encode_json(value: object) -> bytes:
    """One line, without its newline.  Raises TypeError."""
    try:
        return _encode(value)
    except UnicodeEncodeError:
        return json.dumps(msgspec.to_builtins(value, enc_hook=as_text, str_keys=True), separators=(",", ":")).encode()


def decode_json[Value](data: bytes, form: type[Value]) -> Value:
    """Raises msgspec.MsgspecError, RecursionError, and ValueError, also for a surrogate that stands for no byte."""
    try:
        return msgspec.json.decode(data, type=form)
    except msgspec.DecodeError:
        if b"\\udc" not in data.lower():
            raise
    plain = json.loads(data.decode())
    json.dumps(plain, ensure_ascii=False, allow_nan=False).encode(errors="surrogateescape")
    return msgspec.convert(plain, form, str_keys=True)
