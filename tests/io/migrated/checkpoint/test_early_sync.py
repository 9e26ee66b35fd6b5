"""The syncs during a save."""

import contextlib
import errno
import os

import pytest

from migrated.checkpoint.saving import early_sync


@pytest.mark.parametrize("writes", [1, 1000])
def test_an_error_that_only_an_early_sync_has_seen_fails_the_save(tmp_path, monkeypatch, writes):
    errors = [OSError(errno.EIO, "lost")]

    def fail_once(_fd):
        if errors:
            raise errors.pop()

    def save(out):
        for _ in range(writes):
            out.write(b"data")
        out.finish()

    monkeypatch.setattr(early_sync, "STEP_BYTES", 4)
    monkeypatch.setattr(os, "fdatasync", fail_once)
    with (
        (tmp_path / "draft").open("wb", buffering=0) as file,
        contextlib.closing(early_sync.EarlySync(file)) as out,
        pytest.raises(OSError, match="lost"),
    ):
        save(out)
