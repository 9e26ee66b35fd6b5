"""Droppable memory in the images becomes private memory for a kernel that has none."""

import mmap
from pathlib import Path

import pytest

from migrated.images.droppable import adapt_droppable
from migrated.images.image import read
from migrated.images.messages import (
    Entry,
    MmEntry,
)
from migrated.linux.kernel_features import MAP_DROPPABLE, SWITCH_DIRECTORY, Feature
from tests.support.images import write_image


def memory(*kinds: int) -> Entry:
    vmas = [{"start": 0x1000, "flags": kind | mmap.MAP_ANONYMOUS, "madv": 1 << 18} for kind in kinds]
    return MmEntry(mm_start_code=8, vmas=vmas)


def test_only_the_kind_of_droppable_mappings_changes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OPENMOSIX_RUN_DIR", str(tmp_path))
    (tmp_path / SWITCH_DIRECTORY).mkdir()
    (tmp_path / SWITCH_DIRECTORY / Feature.DROPPABLE_MAPPINGS.value).touch()
    write_image(tmp_path / "mm-7.img", memory(mmap.MAP_SHARED, MAP_DROPPABLE, mmap.MAP_PRIVATE))
    adapt_droppable(str(tmp_path))
    assert read(tmp_path / "mm-7.img") == [memory(mmap.MAP_SHARED, mmap.MAP_PRIVATE, mmap.MAP_PRIVATE)]
