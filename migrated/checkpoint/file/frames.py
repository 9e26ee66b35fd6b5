"""The framing of a checkpoint: a first line, and then frames with a tag, a length and a CRC.

A frame's CRC begins with its number, so that a frame which is missing or out of place is noticed too.
"""

import os
import struct
from collections.abc import Callable, Generator
from io import BufferedIOBase
from typing import Final, Literal, NamedTuple

from zlib_ng.zlib_ng import crc32  # the same values as zlib's, several times as fast

from omprotocol.checkpoint_claim import MAGIC
from omprotocol.errors import MosixError

FIRST_LINE: Final = MAGIC + b"1\n"
FATE, JOB, PAGES, DATA, FILES, END = b"FATE", b"JOB ", b"PAGE", b"DATA", b"FILE", b"END "
CHANNELS: Final = b"CHAN"
SURROUNDINGS: Final = b"surr"
PLACE: Final = struct.Struct("<IQ")
"""Begins a PAGES frame (PID and address) and a DATA frame (number of the copy, and offset)."""
FRAME_BYTES_MAX: Final = 256 << 20
PAGES_BYTES: Final = 512 << 10
"""The most memory that this release puts into one frame.  It fits the processor's cache."""
_PADDING: Final = b"pad "
_HEAD: Final = struct.Struct("<4sII")
_KNOWN: Final = frozenset({FATE, JOB, CHANNELS, PAGES, DATA, FILES, SURROUNDINGS})
PayloadPart = bytes | bytearray | memoryview


class CheckpointFrame(NamedTuple):
    """One frame.  `offset`: that of its payload in the file."""

    tag: bytes
    payload: bytearray
    offset: int
    head: bytes
    number: int

    @property
    def length(self) -> int:
        """That of the whole payload."""
        return int(_HEAD.unpack(self.head)[1])

    def check(self) -> None:
        """Raise MosixError if the CRC is wrong.  Other threads run meanwhile."""
        if self.head != head_of(self.number, self.tag, self.payload):
            raise damaged(f"frame {self.number} has a wrong checksum")


class FrameWriter:
    """Writes the first line, and then frames."""

    def __init__(self, write: Callable[[PayloadPart], object]) -> None:
        self._write, self._count = write, 0
        write(FIRST_LINE)

    def add(self, tag: bytes, *parts: PayloadPart) -> None:
        """Write one frame, whose payload is `parts`.  Raises OSError, MosixError."""
        if sum(map(len, parts)) > FRAME_BYTES_MAX:
            raise MosixError("too-large", f"its description is larger than {FRAME_BYTES_MAX >> 20} MiB")
        self._write(head_of(self._count, tag, *parts))
        for part in parts:
            if part:
                self._write(part)
        self._count += 1

    def begin_aligned_data(self, place: bytes, data: bytes, position: int, block_bytes: int) -> None:
        """Write a DATA frame up to its `data`, which the caller must append.  Raises OSError.

        `position`: the present size of the file.  A frame of padding makes `data` begin at a multiple of `block_bytes`.
        """
        self.add(_PADDING, bytes(-(position + 2 * _HEAD.size + len(place)) % block_bytes))
        self._write(head_of(self._count, DATA, place, data) + place)
        self._count += 1

    def pass_on(self, frame: CheckpointFrame) -> None:
        """Write a frame that has had the same number elsewhere.  Raises OSError."""
        self._write(frame.head)
        self._write(frame.payload)
        self._count += 1


def head_of(number: int, tag: bytes, *parts: PayloadPart) -> bytes:
    """The bytes that precede the payload `parts` in the frame with this number, counted from 0."""
    crc = crc32(tag, number & 0xFFFF_FFFF)
    for part in parts:
        crc = crc32(part, crc)
    return _HEAD.pack(tag, sum(map(len, parts)), crc)


def read_frames(
    source: BufferedIOBase, pages: Literal["check", "trust", "skip"] = "check"
) -> Generator[CheckpointFrame]:
    """Read from the first line to END, and yield the frames in between that this release knows.

    `pages`: what to do with the memory in PAGES frames, whose CRC is most of the cost.  "skip" reads only their PLACE.
    Raises MosixError, whose message is a clause about "it", and OSError.
    """
    if (line := source.readline(2 * len(FIRST_LINE))) != FIRST_LINE:
        is_newer = line.startswith(MAGIC) and line[len(MAGIC) : -1].isdigit() and line.endswith(b"\n")
        raise _too_new() if is_newer else MosixError("no-checkpoint", "it is not a checkpoint")
    number, offset = 0, len(FIRST_LINE)
    while len(head := source.read(_HEAD.size)) == _HEAD.size:
        tag, length, _ = _HEAD.unpack(head)
        if length > FRAME_BYTES_MAX:
            raise damaged(f"frame {number} is too long")
        wanted = min(length, PLACE.size) if tag == PAGES and pages == "skip" else length
        if source.readinto(payload := bytearray(wanted)) < wanted:
            break
        if wanted < length:
            source.seek(length - wanted, os.SEEK_CUR)
        frame = CheckpointFrame(tag, payload, offset + _HEAD.size, head, number)
        if tag != PAGES or pages == "check":
            frame.check()
        if tag == END:
            return
        if tag in _KNOWN:
            yield frame
        elif not tag.islower():
            raise _too_new()
        number, offset = number + 1, offset + _HEAD.size + length
    raise MosixError("incomplete", "it is incomplete")


def damaged(how: str) -> MosixError:
    """The error for a file that breaks the format."""
    return MosixError("damaged", f"it is damaged ({how})")


def _too_new() -> MosixError:
    return MosixError("too-new", "it needs a later release of openMosix")
