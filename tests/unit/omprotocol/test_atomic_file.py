"""A file is replaced whole or not at all."""

import errno
import os

import pytest

from omprotocol.atomic_file import replace_file


def test_an_earlier_reader_keeps_the_old_content_and_the_mode_is_exact(tmp_path):
    (path := tmp_path / "settings").write_bytes(b"old")
    with path.open("rb") as reader:
        replace_file(path, b"new", 0o666)
        assert (reader.read(), path.read_bytes()) == (b"old", b"new")
    assert path.stat().st_mode & 0o777 == 0o666
    assert os.listdir(tmp_path) == ["settings"]


def test_a_full_disk_leaves_the_old_file_and_no_draft(tmp_path, monkeypatch):
    def full_disk(_descriptor):
        raise OSError(errno.ENOSPC, "No space left on device")

    (path := tmp_path / "settings").write_bytes(b"old")
    monkeypatch.setattr(os, "fsync", full_disk)
    with pytest.raises(OSError, match="No space"):
        replace_file(path, b"new")
    assert (os.listdir(tmp_path), path.read_bytes()) == (["settings"], b"old")
