"""Cleanup removes what killed guest shims left behind, and nothing else."""

import os
import time
from pathlib import Path

import pytest

from migrated.daemon.cleanup import OUTCOME_KEPT_S, guest_names, remove_old_outcomes, sweep_guests

RECORD_OF_AN_ENDED_SHIM = b'{"pid":9,"home":1,"uid":0,"command":"job","shim_pid":1,"shim_start_ticks":-1}'


def test_a_guest_that_arrives_meanwhile_is_not_swept_away(tmp_path: Path) -> None:
    for name in ("0a", "0b"):
        (tmp_path / "guests" / name / "images").mkdir(parents=True)
    (tmp_path / "guests" / "0b" / "guest.json").write_bytes(RECORD_OF_AN_ENDED_SHIM)
    present = guest_names(tmp_path)
    (tmp_path / "guests" / "0c" / "images").mkdir(parents=True)
    sweep_guests(tmp_path, present)
    assert guest_names(tmp_path) == {"0a", "0c"}  # 0a may still write its record
    sweep_guests(tmp_path, present, unborn=True)
    assert guest_names(tmp_path) == {"0c"}


@pytest.mark.parametrize("record", [b"", RECORD_OF_AN_ENDED_SHIM[:30], b"\xff", b"{}", b'{"version":99}', None])
def test_a_guest_whose_record_cannot_be_read_is_reported_and_left_running(record, tmp_path, caplog) -> None:
    directory = tmp_path / "guests" / "0a"
    directory.mkdir(parents=True)
    (directory / "ran").touch()
    if record is not None:
        (directory / "guest.json").write_bytes(record)
    sweep_guests(tmp_path, {"0a"}, unborn=True)
    assert guest_names(tmp_path) == {"0a"}
    assert [(line.message, str(directory) in line.why) for line in caplog.records] == [
        ("guest.record_unreadable", True)
    ]


def test_only_old_outcome_files_are_removed(tmp_path: Path) -> None:
    (guests := tmp_path / "guests").mkdir()
    for name, age_s in (("0a.fate", 2 * OUTCOME_KEPT_S), ("0b.fate", OUTCOME_KEPT_S / 2), ("0c", 2 * OUTCOME_KEPT_S)):
        (guests / name).touch()
        os.utime(guests / name, (time.time() - age_s,) * 2)
    remove_old_outcomes(tmp_path)
    assert sorted(os.listdir(guests)) == ["0b.fate", "0c"]
