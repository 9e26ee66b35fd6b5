"""A job that holds a write lock on a whole file writes and reads it as GCC does its notes for gcov."""

import fcntl
import os
from pathlib import Path

import pytest

from tests.io.migrated.mfs.test_standing import overwrite, standing
from tests.support.mfs_lab import AWAY, HOME, in_lab

pytestmark = [pytest.mark.root, pytest.mark.fuse]
RECORDS = 300


def write_records(fd: int) -> bytes:
    expected = b""
    for number in range(RECORDS):
        os.pwrite(fd, b"----data", len(expected))
        assert os.pread(fd, 4096, 0) == expected + b"----data"
        os.pwrite(fd, b"%4d" % number, len(expected))
        expected += b"%4ddata" % number
    return expected


def writes_of(pid: int) -> int:
    return int(Path(f"/proc/{pid}/io").read_text().partition("syscw:")[2].split()[0])


@pytest.mark.parametrize("exists", [False, True])
def test_its_records_reach_home_in_few_writes(tmp_path: Path, exists: bool) -> None:
    def work() -> None:
        if exists:
            (HOME / "notes").write_bytes(bytes(9000))
        with standing() as lab, open(AWAY / "notes", "w+b", buffering=0) as file:
            fcntl.lockf(file, fcntl.LOCK_EX)
            before = writes_of(lab.server_pid)
            expected = write_records(file.fileno())
            lab.after_job()
            assert (HOME / "notes").read_bytes() == expected
            assert writes_of(lab.server_pid) - before < RECORDS / 2

    in_lab(tmp_path, work)


def test_it_sees_its_own_truncation_and_what_home_writes_after_the_lock(tmp_path: Path) -> None:
    def work() -> None:
        with standing(), open(AWAY / "notes", "w+b", buffering=0) as file:
            fcntl.lockf(file, fcntl.LOCK_EX)
            expected = write_records(file.fileno())[:8]
            file.truncate(8)
            os.pwrite(file.fileno(), b"away", 8)
            assert os.pread(file.fileno(), 4096, 0) == expected + b"away"
            fcntl.lockf(file, fcntl.LOCK_UN)
            overwrite(HOME / "notes", b"home", "ab")
            fcntl.lockf(file, fcntl.LOCK_EX)
            assert os.pread(file.fileno(), 4096, 0) == expected + b"awayhome"

    in_lab(tmp_path, work)
