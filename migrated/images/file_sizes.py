"""Sizes of files in CRIU's images, which a restore insists on.

Others write to the files of a process while it moves: logs and databases grow.  Programs and libraries, which have a
build id, keep their size.  Field numbers are those of criu 4.2.1, images/{fdinfo,regfile}.proto.
"""

from __future__ import annotations

from pathlib import Path

from migrated.images.codec import fields, replace_bytes, rewrite, without_field

_FILE_REGULAR = 3
_SIZE, _BUILD_ID = 8, 11


def forget_sizes(images_dir: str) -> None:
    """Let files have any size when they are opened again.  Raises ValueError, OSError."""
    rewrite(Path(images_dir) / "files.img", lambda entry: replace_bytes(entry, _FILE_REGULAR, _any_size))


def _any_size(file: bytes) -> bytes:
    return file if any(number == _BUILD_ID for number, _, _ in fields(file)) else without_field(file, _SIZE)
