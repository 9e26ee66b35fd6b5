"""The link /mfs replaces nothing of value."""

from pathlib import Path

import pytest

from migrated.clusterfs.entry_link import make_link, remove_link


def test_files_below_the_old_mount_point_are_kept(tmp_path: Path) -> None:
    (entry := tmp_path / "mfs").mkdir()
    (entry / "result").write_text("42")
    for _ in range(2):
        make_link(entry, tmp_path / "run")
    assert entry.readlink() == tmp_path / "run/mnt/mfs/nodes"
    assert [kept.read_text() for kept in tmp_path.glob("mfs.old-*/result")] == ["42"]


def test_an_administrator_s_own_link_stays(tmp_path: Path) -> None:
    (entry := tmp_path / "mfs").symlink_to(tmp_path)
    with pytest.raises(NotADirectoryError):
        make_link(entry, tmp_path / "run")
    remove_link(entry, tmp_path / "run")
    assert entry.readlink() == tmp_path
