"""Regular files that placed jobs inherit, added to a file server that already runs."""

import fcntl
import os
import subprocess
from pathlib import Path

import pytest

from migrated.mfs.modes import ServerConfig, ServerMode
from migrated.mfs.protocol.inherited_paths import inherited_number, inherited_path
from migrated.mfs.server.locks import Locks
from tests.support.mfs_lab import AWAY, HOME, USER, Lab, eventually, in_lab, mounted

pytestmark = [pytest.mark.root, pytest.mark.fuse]
STANDING = ServerConfig(ServerMode.STANDING)


def inherit(lab: Lab, fd: int, *, is_log: bool = True) -> tuple[int, int]:
    """Do what the placer and the spawner do. Returns the file's number, and the job's descriptor."""
    assert lab.inherited is not None
    number = lab.inherited.add(fd, is_log=is_log)
    theirs = os.open(f"{lab.away}{inherited_path(number)}", fcntl.fcntl(fd, fcntl.F_GETFL) & os.O_ACCMODE)
    os.lseek(theirs, lab.inherited.next_offset(number) or 0, os.SEEK_SET)
    return number, theirs


def test_jobs_on_two_hosts_and_at_home_write_one_log(tmp_path: Path) -> None:
    def work() -> None:
        log = os.open(HOME / "log", os.O_CREAT | os.O_WRONLY, 0o600)  # the user could not open it
        with mounted(options=STANDING, user=USER) as one, mounted(options=STANDING, away=Path("/mnt/two")) as two:
            for _ in range(3):
                os.write(log, b"home\n")
                fds = [log, *(inherit(lab, log)[1] for lab in (one, one, two))]
                count = "for i in $(seq 200); do echo {} $i; done"
                jobs = [subprocess.Popen(count.format(job), shell=True, stdout=fd) for job, fd in enumerate(fds)]
                assert [job.wait() for job in jobs] == [0] * 4
                for fd in fds[1:]:
                    os.close(fd)
                one.after_job()
                two.after_job()
        lines = (HOME / "log").read_text().splitlines()
        assert lines[::801] == ["home"] * 3
        for job in "0123":
            assert [line for line in lines if line[0] == job] == [f"{job} {i}" for i in range(1, 201)] * 3

    in_lab(tmp_path, work)


def test_a_job_sees_its_writes_under_the_name_of_the_file(tmp_path: Path) -> None:
    def work() -> None:
        log = os.open(HOME / "log", os.O_CREAT | os.O_WRONLY)
        with mounted(options=STANDING) as lab:
            _, fd = inherit(lab, log)
            for count in range(1, 20):
                os.write(fd, b"x")
                assert (AWAY / "log").stat().st_size == os.fstat(fd).st_size == count
                assert (AWAY / "log").read_bytes() == b"x" * count
            assert os.path.samestat(os.fstat(fd), (AWAY / "log").stat())
            os.close(fd)

    in_lab(tmp_path, work)


def test_a_deleted_file_can_be_read_opened_again_and_locked_for_home(tmp_path: Path) -> None:
    def work() -> None:
        ours = os.open(HOME, os.O_TMPFILE | os.O_RDWR)
        os.write(ours, b"home")
        with mounted(options=STANDING, locks=Locks()) as lab:
            number, fd = inherit(lab, ours, is_log=False)
            assert os.read(fd, 10) == b"home"
            assert inherited_number(os.readlink(f"/proc/self/fd/{fd}").removeprefix(str(AWAY))) == number
            with open(f"/proc/self/fd/{fd}", "ab") as again:
                again.write(b", away")
            fcntl.flock(fd, fcntl.LOCK_EX)
            os.close(fd)
            lab.after_job()
        assert os.pread(ours, 20, 0) == b"home, away"
        with open(f"/proc/self/fd/{ours}") as other, pytest.raises(BlockingIOError):
            fcntl.flock(other, fcntl.LOCK_EX | fcntl.LOCK_NB)

    in_lab(tmp_path, work)


def test_the_server_lets_go_of_a_file_with_its_job(tmp_path: Path) -> None:
    def work() -> None:
        with mounted(options=STANDING) as lab:
            assert lab.inherited is not None
            before = lab.server_fds()
            ours = os.open(HOME / "program", os.O_CREAT | os.O_WRONLY, 0o755)
            number, fd = inherit(lab, ours)
            os.write(fd, b"#!/bin/sh\nexit 7\n")
            os.close(fd)
            os.close(ours)
            lab.after_job()
            assert subprocess.run([HOME / "program"], check=False).returncode == 7
            lab.inherited.remove(number)
            with open(HOME / "program") as never_ran:
                lab.inherited.remove(lab.inherited.add(never_ran.fileno(), is_log=False))
            assert not os.path.exists(f"{AWAY}{inherited_path(number)}")
            eventually(lambda: lab.server_fds() <= before, "the server keeps descriptors")

    in_lab(tmp_path, work)
