"""A checkpoint file.  An input without its first line is a list of frames, which get valid checksums here."""

import io

from migrated.checkpoint.file import frames
from migrated.checkpoint.file.reader import read_checkpoint
from omprotocol.checkpoint_claim import MAGIC
from omprotocol.errors import MosixError
from tests.fuzz.inputs import SEPARATOR
from tests.support.paths import TESTS

_SAMPLE = (TESTS / "samples/checkpoints/version-1").read_bytes()
_FRAMES = [
    frame.tag + (frame.payload[:40] if frame.tag in (frames.PAGES, frames.DATA) else frame.payload)
    for frame in frames.read_frames(io.BytesIO(_SAMPLE))
]
SEEDS = [_SAMPLE, SEPARATOR.join([*_FRAMES, frames.END])]


def run(data: bytes) -> bool:
    source = io.BytesIO(data)
    if not data.startswith(MAGIC):
        out = frames.FrameWriter(source.write)
        for frame in data.split(SEPARATOR):
            out.add(frame[:4].ljust(4), frame[4:])
        source.truncate()
    sizes: list[int] = []
    try:
        checkpoint = read_checkpoint(source, checks_pages=False)
        checkpoint.pass_pages(lambda _pid, _address, pages: sizes.append(len(pages)))
    except MosixError:
        return False
    assert sum(sizes) == checkpoint.memory_bytes == read_checkpoint(source).memory_bytes
    assert checkpoint.job.pid in checkpoint.job.ids
    return True
