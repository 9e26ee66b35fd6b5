"""The filter by which a jail hears of its guest's signals is the jail's, not the guest's: no image may hold it.

A filter that the guest has made itself stays, and with it ours, as one that lets everything pass, since others are
numbered after it.  Source of the numbers: CRIU's images/core.proto and seccomp.proto.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from pathlib import Path

from migrated.images.codec import fields, images_of, read_entries, replace_bytes, rewrite, rewrite_core, without_field

NAME = "seccomp.img"
_PASS = struct.pack("=HBBI", 0x06, 0, 0, 0x7FFF0000)
_THREAD, _MODE, _LAST = 5, 11, 12
_FILTERS, _PROGRAM = 1, 1


def forget_filter(images_dir: str, is_ours: Callable[[bytes], bool]) -> None:
    """Take the programs that are ours out of the images.  Raises ValueError for what is cut short, OSError."""
    path = Path(images_dir, NAME)
    if not path.exists():
        return
    if not all(is_ours(one) for one in _programs(path)):
        rewrite(path, lambda entry: replace_bytes(entry, _FILTERS, lambda one: _passing(one, is_ours)))
        return
    path.unlink()
    for core in images_of(images_dir, "core-"):
        rewrite_core(core, lambda entry: replace_bytes(entry, _THREAD, _free))


def _programs(path: Path) -> list[bytes]:
    filters = [one for entry in read_entries(str(path)) for number, _, one in fields(entry) if number == _FILTERS]
    found = [
        value for one in filters if isinstance(one, bytes) for number, _, value in fields(one) if number == _PROGRAM
    ]
    return [value for value in found if isinstance(value, bytes)]


def _passing(one: bytes, is_ours: Callable[[bytes], bool]) -> bytes:
    return replace_bytes(one, _PROGRAM, lambda value: _PASS if is_ours(value) else value)


def _free(thread: bytes) -> bytes:
    return without_field(without_field(thread, _MODE), _LAST)
