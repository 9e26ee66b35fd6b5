"""Read and write CRIU's image files.

An image is a header of magic numbers followed by entries.  An entry is a 32-bit length and a protobuf message, whose
type follows from the file name.  In some images raw data, the payload, follows each entry.  Images come from other
nodes, so every length is checked, and a ValueError names the broken file.
Source: CRIU's criu/include/magic.h and lib/pycriu/images/images.py.
"""

import contextlib
import os
import struct
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

from google.protobuf.message import DecodeError

from migrated.images import messages
from migrated.images.messages import Entry

HEADER_BYTES = 8  # the common magic number, then that of the kind of image
FILES = "files.img"
_COMMON_MAGIC = 0x54564319
_LENGTH = struct.Struct("<I")
_ENTRY_LIMIT_BYTES = 16 << 20


class _Kind(NamedTuple):
    message: Any
    head: Any = None  # the type of the first entry, where it differs
    payload_bytes: Callable[[Entry], int] | None = None
    magic: int | None = None  # only for the kinds that are created here
    header_bytes: int = HEADER_BYTES


_KINDS = {
    "core": _Kind(messages.CoreEntry),
    "fdinfo": _Kind(messages.FdinfoEntry),
    "fifo-data": _Kind(messages.PipeDataEntry, payload_bytes=lambda entry: entry.bytes),
    "filelocks": _Kind(messages.FileLockEntry, magic=0x54323616),
    "files": _Kind(messages.FileEntry),
    "ghost-file": _Kind(messages.GhostFileEntry),  # the file's contents follow: read only the first entry
    "ids": _Kind(messages.TaskKobjIdsEntry),
    "inventory": _Kind(messages.InventoryEntry, header_bytes=4),  # no common magic number
    "memfd": _Kind(messages.MemfdInodeEntry, magic=0x48453499),
    "mm": _Kind(messages.MmEntry),
    "pagemap": _Kind(messages.PagemapEntry, head=messages.PagemapHead),
    "pstree": _Kind(messages.PstreeEntry),
    "remap-fpath": _Kind(messages.RemapFilePathEntry),
    "seccomp": _Kind(messages.SeccompEntry),
    "tcp-stream": _Kind(
        messages.TcpStreamEntry, payload_bytes=lambda entry: entry.inq_len + entry.outq_len, magic=0x51465506
    ),
    "timens": _Kind(messages.TimensEntry),
    "tty-info": _Kind(messages.TtyInfoEntry),
}
"""By file name, which is KIND.img or KIND-ID.img."""


def images_of(images_dir: str | Path, kind: str = "") -> list[Path]:
    """The images whose names begin with `kind`.  Not a glob, which would compile its pattern in every shim."""
    names = (name for name in sorted(os.listdir(images_dir)) if name.startswith(kind) and name.endswith(".img"))
    return [Path(images_dir, name) for name in names]


def read_images(directory: Path) -> dict[str, bytes]:
    """All images in a directory, by file name.  Meant for dumps whose pages were streamed, which are small."""
    return {path.name: path.read_bytes() for path in images_of(directory)}


def records(name: str, raw: bytes) -> Iterator[tuple[Entry, bytes]]:
    """Each entry of the image `raw`, whose file name is `name`, with its payload.  Raises ValueError."""
    kind = _kind(name)
    message, at = kind.head or kind.message, kind.header_bytes
    while at < len(raw):
        start = at + _LENGTH.size
        length = int.from_bytes(raw[at:start], "little")
        end = at = start + length
        if length > _ENTRY_LIMIT_BYTES or end > len(raw):
            raise ValueError(f"{name} is cut short")
        try:
            entry = message.FromString(raw[start:end])
        except DecodeError as error:
            raise ValueError(f"{name} is damaged: {error}") from error
        if kind.payload_bytes and (at := end + kind.payload_bytes(entry)) > len(raw):
            raise ValueError(f"{name} is cut short")
        yield entry, raw[end:at]
        message = kind.message


def decode(name: str, raw: bytes) -> Iterator[Entry]:
    """The entries of the image `raw`, parsed one at a time.  Raises ValueError."""
    return (entry for entry, _ in records(name, raw))


def decode_first(name: str, raw: bytes) -> Entry:
    """The first entry of the image `raw`, whatever follows it.  Raises ValueError, also if there is none."""
    for entry in decode(name, raw):
        return entry
    raise ValueError(f"{name} is cut short")


def frame(entry: Entry) -> bytes:
    """An entry as it is stored: its length, then the message."""
    message: bytes = entry.SerializePartialToString()  # which fields are required is for the restoring CRIU to say
    return _LENGTH.pack(len(message)) + message


def encode(name: str, original: bytes, entries: Iterable[Entry]) -> bytes:
    """The image `original` with `entries` in place of its own, and without payloads."""
    return original[: _kind(name).header_bytes] + b"".join(map(frame, entries))


def empty_image(name: str) -> bytes:
    """The header of a new image.  Raises ValueError for a kind that only CRIU creates."""
    if (magic := _kind(name).magic) is None:
        raise ValueError(f"the magic number of {name} is not known")
    return struct.pack("<II", _COMMON_MAGIC, magic)


def read(path: Path, *, missing_ok: bool = False) -> list[Entry]:
    """The entries of an image file.  CRIU omits most images that would be empty.  Raises ValueError, OSError."""
    return list(decode(path.name, _contents(path) if missing_ok else path.read_bytes()))


def read_first(path: Path) -> Entry:
    """The first entry of an image file without payloads; the rest is not read.  Raises ValueError, OSError."""
    with path.open("rb") as file:
        start = file.read(_kind(path.name).header_bytes + _LENGTH.size)
        length = int.from_bytes(start[-_LENGTH.size :], "little")
        return decode_first(path.name, start + file.read(min(length, _ENTRY_LIMIT_BYTES)))


@contextlib.contextmanager
def edit(path: Path) -> Iterator[list[Entry]]:
    """Yield the entries of an image file without payloads, and write them back if they or the list have changed.

    A missing image has no entries.  Raises ValueError, OSError.
    """
    raw = _contents(path)
    entries = list(decode(path.name, raw))
    yield entries
    if (changed := encode(path.name, raw, entries)) != raw:
        path.write_bytes(changed)


@contextlib.contextmanager
def edit_core(path: Path) -> Iterator[Entry]:
    """Yield the one entry of a core image, and replace the file atomically if it has changed.

    Raises ValueError, OSError.
    """
    raw = path.read_bytes()
    core = decode_first(path.name, raw)
    yield core
    if (changed := encode(path.name, raw, [core])) != raw:
        temporary = path.with_suffix(".new")
        temporary.write_bytes(changed)
        os.replace(temporary, path)


def files_of_type(entries: Iterable[Entry], field: str) -> list[Entry]:
    """The submessages `field` ("reg", "pipe", "usk", ...) of those entries of files.img that have one."""
    return [getattr(entry, field) for entry in entries if entry.HasField(field)]


@contextlib.contextmanager
def edit_files(images_dir: str, field: str) -> Iterator[list[Entry]]:
    """Like `edit`, for the open files of one type in files.img; see `files_of_type`."""
    with edit(Path(images_dir, FILES)) as entries:
        yield files_of_type(entries, field)


def _kind(name: str) -> _Kind:
    stem = name.removesuffix(".img")
    return _KINDS.get(stem) or _KINDS[stem.rpartition("-")[0]]


def _contents(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except FileNotFoundError:
        return b""
