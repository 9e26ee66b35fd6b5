"""Reads and checks a checkpoint file.  Errors are MosixError, with a clause about "it" as the message, and OSError."""

import os
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from io import BufferedIOBase
from typing import Final

import msgspec

from migrated.checkpoint.file import frames
from migrated.checkpoint.file.channels import JobChannels
from migrated.checkpoint.file.contents import copy_range
from migrated.checkpoint.file.frames import PLACE, CheckpointFrame, damaged, read_frames
from migrated.checkpoint.file.records import ID_LIMIT, IDS_MAX, JobFate, SavedFile, SavedFiles, SavedJob
from migrated.checkpoint.file.surroundings import JobSurroundings
from migrated.core.msgpack_paths import decode

_JOB: Final = msgspec.msgpack.Decoder(SavedJob)
_CHANNELS: Final = msgspec.msgpack.Decoder(JobChannels)
_SURROUNDINGS: Final = msgspec.msgpack.Decoder(JobSurroundings)
_FILES: Final[msgspec.msgpack.Decoder[list[SavedFile]]] = msgspec.msgpack.Decoder(SavedFiles)


@dataclass
class CheckpointFile:
    """A file that has been checked from end to end, except perhaps for its memory, which `pass_pages` checks.

    `pieces`: for each copy, the offset in it, the offset in `source` and the length of each of its DATA frames.
    """

    source: BufferedIOBase
    fate: JobFate
    job: SavedJob
    channels: JobChannels
    files: list[SavedFile]
    pieces: dict[int, list[tuple[int, int, int]]]
    memory_bytes: int
    surroundings: JobSurroundings

    def pass_pages(self, take: Callable[[int, int, memoryview], object], threads: int = 1) -> None:
        """Read the file again, and call `take` with PID, address and contents of each run of pages, once it is checked.

        The calls come from `threads` new threads, in any order.  The first error ends them all, and is raised.
        """
        self.source.seek(0)
        rest, turn = read_frames(self.source, "trust"), threading.Lock()

        def next_pages() -> CheckpointFrame | None:
            with turn:
                return next((frame for frame in rest if frame.tag == frames.PAGES), None)

        def work() -> None:
            try:
                while frame := next_pages():
                    frame.check()
                    take(*_place_of(frame), memoryview(frame.payload)[PLACE.size :])
            finally:
                with turn:
                    rest.close()

        with ThreadPoolExecutor(threads) as pool:
            for worker in [pool.submit(work) for _ in range(threads)]:
                worker.result()

    def begins_with(self, copy: int, header: bytes) -> bool:
        """Whether a copy has these first bytes."""
        starts = (offset for at, offset, _ in self.pieces.get(copy, ()) if at == 0)
        return any(os.pread(self.source.fileno(), len(header), offset) == header for offset in starts)

    def unpack(self, copy: int, size: int, fd: int) -> None:
        """Replace the contents of the file `fd` by those of a copy."""
        os.ftruncate(fd, 0)
        os.ftruncate(fd, size)
        for at, offset, length in self.pieces.get(copy, ()):
            copy_range(self.source.fileno(), offset, fd, at, length)


def read_checkpoint(source: BufferedIOBase, *, checks_pages: bool = True) -> CheckpointFile:
    """Read the whole file.  Keeps the descriptions in memory, but no pages and no copies."""
    source.seek(0)
    rest = read_frames(source, "check" if checks_pages else "skip")
    fate, job = read_beginning(rest)
    files: list[SavedFile] | None = None
    pieces: dict[int, list[tuple[int, int, int]]] = {}
    channels = JobChannels()
    pids, memory_bytes = {state.pid for state in job.states}, 0
    surroundings = JobSurroundings()
    for frame in rest:
        length = frame.length - PLACE.size
        if frame.tag == frames.PAGES and _place_of(frame)[0] in pids:
            memory_bytes += length
        elif frame.tag == frames.CHANNELS:
            channels = _decoded(frame, _CHANNELS)
        elif frame.tag == frames.DATA:
            copy, at = _place_of(frame)
            pieces.setdefault(copy, []).append((at, frame.offset + PLACE.size, length))
        elif frame.tag == frames.FILES and files is None:
            files = _decoded(frame, _FILES)
        elif frame.tag == frames.SURROUNDINGS:
            surroundings = _decoded(frame, _SURROUNDINGS)
        else:
            raise damaged("a frame is out of place")
    if files is None or source.read(1):
        raise damaged("its end is out of place")
    paths = [*(one.path for one in files), *(one.path for one in surroundings.temporary)]
    paths += [path for file in surroundings.links for path in file.paths]
    if not all(path.startswith("/") and "\0" not in path for path in paths):
        raise damaged("a path is invalid")
    surroundings.adapt(job, files)
    return CheckpointFile(source, fate, job, channels, files, pieces, memory_bytes, surroundings)


def read_beginning(rest: Iterator[CheckpointFrame]) -> tuple[JobFate, SavedJob]:
    """Take the first two frames."""
    fate, job = next(rest, None), next(rest, None)
    if fate is None or job is None or (fate.tag, job.tag) != (frames.FATE, frames.JOB):
        raise damaged("a frame is out of place")
    if bytes(fate.payload) not in set(JobFate):
        raise damaged("the job's fate is unknown")
    return JobFate(bytes(fate.payload)), decode_job(job)


def decode_job(frame: CheckpointFrame) -> SavedJob:
    """Decode a JOB frame."""
    job = _decoded(frame, _JOB)
    pids = [*(state.pid for state in job.states), *job.zombies]
    if sorted(pids) != sorted(job.states[0].kin) or not all(state.threads for state in job.states):
        raise damaged("its processes do not form a tree")
    if len(ids := job.ids) > IDS_MAX or not all(1 < one < ID_LIMIT for one in ids):
        raise damaged("its ids are out of range")
    return job


def set_fate(fd: int, fate: JobFate) -> None:
    """Rewrite the first frame, durably.  It lies within one sector, so a power cut leaves the old one or the new."""
    os.pwrite(fd, frames.head_of(0, frames.FATE, fate.value) + fate.value, len(frames.FIRST_LINE))
    os.fsync(fd)


def _place_of(frame: CheckpointFrame) -> tuple[int, int]:
    if len(frame.payload) < PLACE.size:
        raise damaged("a frame is too short")
    owner, position = PLACE.unpack_from(frame.payload)
    return owner, position


def _decoded[Record](frame: CheckpointFrame, decoder: msgspec.msgpack.Decoder[Record]) -> Record:
    try:
        return decode(bytes(frame.payload), decoder)
    except (msgspec.MsgspecError, ValueError, TypeError, RecursionError) as error:
        raise damaged(str(error)) from None
