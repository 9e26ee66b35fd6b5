"""Reading the versioned JSON records that outlive a daemon: journal records and guest records."""

import threading
from pathlib import Path
from typing import Final

import msgspec

from omprotocol.json_names import decode_json

FIRST_VERSION: Final = 1
"""The version of release 0.1.0, whose records have no version field."""
_decoding: Final = threading.Lock()
"""msgspec 0.22 crashes if a thread decodes a type that another thread is still preparing for its first use."""


class UnreadableRecord(Exception):
    """The record exists, but this release cannot read it.  That does not mean that its process has ended."""

    def __init__(self, path: Path, why: str) -> None:
        super().__init__(f"{path} cannot be read: {why}")


class _Versioned(msgspec.Struct):
    version: int = FIRST_VERSION


def read_record[Record](path: Path, form: type[Record], newest_version: int) -> Record | None:
    """The record in that file; None when there is no such file.  Raises UnreadableRecord."""
    try:
        raw = path.read_bytes()
        with _decoding:
            version = decode_json(raw, _Versioned).version
            if version > newest_version:
                raise UnreadableRecord(path, f"it has version {version}, from a newer release")
            return decode_json(raw, form)
    except FileNotFoundError, NotADirectoryError:
        return None
    except OSError as error:
        raise UnreadableRecord(path, error.strerror or str(error)) from None
    except (msgspec.DecodeError, ValueError) as error:
        raise UnreadableRecord(path, str(error)) from None
