"""Droppable memory in the images becomes private memory for a kernel that has none."""

import mmap
from pathlib import Path

import pytest

from migrated.images.codec import read_entries
from migrated.images.droppable import adapt_droppable
from migrated.linux.kernel_features import MAP_DROPPABLE, SWITCH_DIRECTORY, Feature
from tests.unit.migrated.images.test_corrections import field, image


def memory(*kinds: int) -> bytes:
    vmas = (field(1, 0, 0x1000) + field(6, 0, kind | mmap.MAP_ANONYMOUS) + field(9, 0, 1 << 18) for kind in kinds)
    return field(1, 0, 8) + b"".join(field(14, 2, vma) for vma in vmas)


def test_only_the_kind_of_droppable_mappings_changes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OPENMOSIX_RUN_DIR", str(tmp_path))
    (tmp_path / SWITCH_DIRECTORY).mkdir()
    (tmp_path / SWITCH_DIRECTORY / Feature.DROPPABLE_MAPPINGS.value).touch()
    image(tmp_path / "mm-7.img", memory(mmap.MAP_SHARED, MAP_DROPPABLE, mmap.MAP_PRIVATE))
    adapt_droppable(str(tmp_path))
    assert read_entries(str(tmp_path / "mm-7.img")) == [memory(mmap.MAP_SHARED, mmap.MAP_PRIVATE, mmap.MAP_PRIVATE)]
