"""Substitute FIFOs in the images of a local guest."""

from __future__ import annotations

import os
import stat
from pathlib import Path

from migrated.images.messages import (
    FileEntry,
)
from migrated.resources.pipes.fifo_substitutes import FifoSubstitutes
from tests.support.images import image_bytes


def _images(*files: tuple[str, int]) -> dict[str, bytes]:
    entries = (FileEntry(reg={"name": os.fsencode(name), "mode": mode}) for name, mode in files)
    return {"files.img": image_bytes(*entries), "other": b""}


def test_only_a_fifo_is_renamed_and_renamed_back(tmp_path: Path) -> None:
    fifo, file = tmp_path / "fifo", tmp_path / "file"
    os.mkfifo(fifo, 0o620)
    file.touch()
    images = _images(
        (str(fifo), fifo.stat().st_mode), (str(file), file.stat().st_mode), (str(tmp_path / "gone"), stat.S_IFIFO)
    )
    fifos = FifoSubstitutes(tmp_path / "own")
    concealed = fifos.conceal(images)
    (twin,) = (tmp_path / "own").iterdir()
    assert twin.stat().st_mode == fifo.stat().st_mode
    assert concealed == _images(
        (str(twin), fifo.stat().st_mode), (str(file), file.stat().st_mode), (str(tmp_path / "gone"), stat.S_IFIFO)
    )
    assert fifos.reveal(concealed) == images


def test_both_ends_of_a_fifo_stay_together(tmp_path: Path) -> None:
    fifo = tmp_path / "fifo"
    os.mkfifo(fifo)
    entry = (str(fifo), fifo.stat().st_mode)
    fifos = FifoSubstitutes(tmp_path / "own")
    concealed = fifos.conceal(_images(entry, entry))
    (twin,) = (tmp_path / "own").iterdir()
    assert concealed == _images((str(twin), entry[1]), (str(twin), entry[1]))
    assert fifos.reveal(concealed) == _images(entry, entry)


def test_images_without_files_are_left_alone(tmp_path: Path) -> None:
    assert FifoSubstitutes(tmp_path / "own").conceal({"pstree.img": b""}) == {"pstree.img": b""}
