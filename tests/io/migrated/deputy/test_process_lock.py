"""The per-process lock is exclusive, is inherited by children, and records effects."""

import os
from pathlib import Path

import pytest

from migrated.deputy.process_lock import ProcessLock, ProcessLocked, is_free


def test_the_lock_is_exclusive(tmp_path: Path) -> None:
    directory = tmp_path / "away" / "7"
    assert is_free(directory)
    claim = ProcessLock.take(directory, 7)
    assert not is_free(directory)
    with pytest.raises(ProcessLocked):
        ProcessLock.take(directory, 7)
    claim.release()
    assert is_free(directory)
    again = ProcessLock.take(directory, 7)
    assert not again.had_effect
    again.release()


def test_the_lock_is_held_until_every_child_exits_and_records_effects(tmp_path: Path) -> None:
    go_reader, go_writer = os.pipe()
    done_reader, done_writer = os.pipe()
    holder = os.fork()
    if holder == 0:
        try:
            os.close(go_writer)
            claim = ProcessLock.take(tmp_path, 7)
            if os.fork() == 0:
                claim.effect()
                os.write(done_writer, b"x")
                os.read(go_reader, 1)
        finally:
            os._exit(0)
    os.waitpid(holder, 0)
    os.read(done_reader, 1)
    try:
        assert not is_free(tmp_path)
    finally:
        os.close(go_writer)
    after = ProcessLock.take(tmp_path, 7, timeout_s=40.0)
    assert after.had_effect
    after.forget_effects()
    assert not after.had_effect
    after.release()
    after.effect()  # harmless after the release
    for descriptor in (go_reader, done_reader, done_writer):
        os.close(descriptor)
