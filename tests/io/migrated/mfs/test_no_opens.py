"""The connection of a compiler jail keeps the rules of a standing one, although home sees no open and no close."""

import contextlib
import errno
import mmap
import os
import select
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from migrated.core.reasons.undoing import NotUndone
from migrated.linux import fs_syscalls
from migrated.mfs.client.held_requests import HeldRequests
from migrated.mfs.modes import ServerConfig, ServerMode
from migrated.mfs.protocol.inherited_paths import inherited_path
from migrated.mfs.server.locks import Locks
from migrated.mfs.server.standing.leases import StandingLeases
from migrated.mfs.server.undo.control import UndoControl
from omlab.kernel import MS_SHARED
from omlab.node import wait_for
from tests.io.migrated.mfs.test_standing import CHANGES, SETTLED_S, elsewhere, same_size_and_mtime, view, without_home
from tests.io.migrated.mfs.test_undo import Jobs
from tests.support.mfs_lab import AWAY, HOME, NATIVE, USER, Lab, as_user, in_lab, mounted
from tests.support.mfs_script import Script, picture
from tests.support.undo_lab import INEXACT, STATE, contents, roll_back, sh

pytestmark = [pytest.mark.root, pytest.mark.fuse]
COMPILER = ServerConfig(ServerMode.COMPILER)
LIMIT_S = 30


@contextlib.contextmanager
def without_opens(jobs: Jobs | None = None, held: HeldRequests | None = None, **more: object) -> Iterator[Lab]:
    numbers = (jobs or Jobs()).numbers
    with mounted(options=COMPILER, locks=Locks(), jobs=numbers, held=held or HeldRequests(), **more) as lab:
        yield lab


@contextlib.contextmanager
def with_undo_logs() -> Iterator[tuple[Lab, UndoControl, Jobs]]:
    jobs = Jobs()
    with contextlib.closing(UndoControl(STATE, None)) as undo, without_opens(jobs, undo=undo, user=USER) as lab:
        undo.forked()
        yield lab, undo, jobs


@pytest.mark.parametrize("age_s", [0, SETTLED_S])
def test_a_job_sees_every_earlier_change_at_home(tmp_path: Path, age_s: float) -> None:
    def work() -> None:
        fs_syscalls.mount("none", str(HOME), None, MS_SHARED)
        (HOME / "links").mkdir()
        for name in CHANGES:
            (HOME / name).mkdir()
            (HOME / name / "file").write_bytes(b"old")
        time.sleep(age_s)
        with without_opens() as lab:
            for name, change in CHANGES.items():
                for _ in range(4):
                    lab.before_job()
                    before = view(AWAY / name)
                change(HOME / name / "file")
                lab.before_job()
                assert view(AWAY / name) == view(HOME / name) != before, name

    in_lab(tmp_path, work)


@pytest.mark.slow
def test_stale_pages_are_dropped_after_their_lease_has_ended(tmp_path: Path) -> None:
    def work() -> None:
        StandingLeases.held_s = 2  # type: ignore[misc]
        for name in ("links", "in"):
            (HOME / name).mkdir()
        (HOME / "in/file").write_bytes(b"old")
        link = elsewhere(HOME / "in/file")
        time.sleep(SETTLED_S)
        with without_opens():
            assert (AWAY / "in/file").read_bytes() == b"old"
            time.sleep(3.1)
            same_size_and_mtime(link)
            assert (AWAY / "in/file").read_bytes() == b"new"

    in_lab(tmp_path, work)


def test_the_leases_outlast_ten_minutes_of_editing(tmp_path: Path) -> None:
    """Only the server's clock is put forward.  Had it let the leases end, it would not tell the host of the file."""

    def work() -> None:
        ahead_s, check = memoryview(mmap.mmap(-1, 8)).cast("q"), StandingLeases.check
        StandingLeases.check = lambda self, now: check(self, now + ahead_s[0])  # type: ignore[method-assign]
        (HOME / "include").mkdir()
        with without_opens() as lab:
            assert not (AWAY / "include/new.h").exists()
            ahead_s[0] = 600
            lab.before_job()
            (HOME / "include/new.h").touch()
            lab.before_job()
            assert (AWAY / "include/new.h").exists()

    in_lab(tmp_path, work)


def test_a_warm_job_makes_no_request(tmp_path: Path) -> None:
    def job() -> None:
        for name, expected in (("small", b"header"), ("large", bytes(1 << 20))):
            fd = os.open(AWAY / name, os.O_RDONLY)
            assert os.read(fd, os.fstat(fd).st_size) == expected
            os.close(fd)
        assert not any((AWAY / f"missing{number}").exists() for number in range(4))
        os.close(os.open(AWAY, os.O_DIRECTORY))

    def work() -> None:
        (HOME / "small").write_bytes(b"header")
        (HOME / "large").write_bytes(bytes(1 << 20))
        with without_opens() as lab:
            time.sleep(SETTLED_S)
            for _ in range(4):  # the first reads change the access times
                job()
                lab.after_job()
                lab.before_job()
            job()
            lab.server_pid, server = lab.pump_pid, lab.server_pid
            with without_home(lab):  # and so without the proxy
                job()
            lab.server_pid = server

    in_lab(tmp_path, work)


def test_only_a_file_that_is_read_gets_a_new_access_time(tmp_path: Path) -> None:
    def work() -> None:
        for name in ("read", "seen"):
            (HOME / name).write_bytes(b"text")
            os.utime(HOME / name, (1000, 2000))
        time.sleep(SETTLED_S)
        with without_opens() as lab:
            assert (AWAY / "seen").stat().st_size == len((AWAY / "read").read_bytes())
            os.statvfs(AWAY)  # the proxy's report travels with the next request
            lab.after_job()
        assert (HOME / "seen").stat().st_atime == 1000 < (HOME / "read").stat().st_atime

    in_lab(tmp_path, work)


class WithoutRecalls(Script):
    """Uses no FIFO, and does not append through the cache."""

    def make(self, name: bytes, other: bytes, number: int, files: list[int]) -> object:
        return super().make(name, other, number + (number % 5 == 3), files)

    def node(self, name: bytes, other: bytes, number: int, files: list[int]) -> object:
        return super().node(name, other, number + (number % 3 == 0), files)


@pytest.mark.parametrize("seed", [0, pytest.param(1, marks=pytest.mark.slow)])
def test_random_operations_have_the_results_of_a_local_disk(tmp_path: Path, seed: int) -> None:
    def outcomes(root: Path) -> list[object]:
        """Whether allocated blocks count as a hole depends on what has been read ahead."""
        return [outcome for outcome in WithoutRecalls(seed).run(root, 1500) if outcome[0] != "holes"]

    def work() -> None:
        with without_opens() as lab:
            assert outcomes(AWAY) == outcomes(NATIVE)
            lab.after_job()
            assert picture(HOME) == picture(NATIVE)

    in_lab(tmp_path, work)


def test_an_open_file_outlives_its_mode_and_its_name(tmp_path: Path) -> None:
    def job() -> None:
        with open(AWAY / "closed", "rb") as closed, open(AWAY / "removed", "rb") as removed:
            (HOME / "closed").chmod(0)
            (HOME / "removed").unlink()
            assert closed.read() == removed.read() == bytes(1 << 20)

    def work() -> None:
        sh("head -c 1M /dev/zero | tee closed > removed", HOME)
        with without_opens(user=USER):
            as_user(USER, job)

    in_lab(tmp_path, work)


def test_the_server_lets_go_of_the_files_that_the_host_is_made_to_forget(tmp_path: Path) -> None:
    def work() -> None:
        for number in range(100):
            (HOME / str(number)).write_text(str(number))
        time.sleep(SETTLED_S)
        with without_opens() as lab, open(AWAY / "0") as in_use:
            lab.before_job()
            before = lab.server_fds()
            assert all((AWAY / str(number)).read_text() == str(number) for number in range(100))
            assert lab.server_fds() >= before + 99
            fs_syscalls.drop_unused_inodes(str(AWAY))
            wait_for(lambda: lab.server_fds() <= before, "the server's closes", LIMIT_S)
            assert (in_use.read(), (AWAY / "99").read_text()) == ("0", "99")

    in_lab(tmp_path, work)


def test_files_of_two_devices_have_different_inode_numbers(tmp_path: Path) -> None:
    def work() -> None:
        for name in "ab":
            (HOME / name).mkdir()
            fs_syscalls.mount("none", str(HOME / name), "tmpfs", 0, "")
            (HOME / name / "file").touch()
        assert (HOME / "a/file").stat().st_ino == (HOME / "b/file").stat().st_ino
        with without_opens():
            assert not os.path.samefile(AWAY / "a/file", AWAY / "b/file")

    in_lab(tmp_path, work)


@pytest.mark.parametrize("script", ["exec 3<> fifo", "mkfifo new; exec 3<> new", "noexec/program"])
def test_a_file_that_only_home_can_open_is_left_to_the_shim(tmp_path: Path, script: str) -> None:
    def work() -> None:
        os.mkfifo(HOME / "fifo")
        (HOME / "noexec").mkdir()
        fs_syscalls.mount("none", str(HOME / "noexec"), "tmpfs", fs_syscalls.MS_NOEXEC, "")
        (HOME / "noexec/program").write_text("#!/bin/sh\n")
        (HOME / "noexec/program").chmod(0o755)
        with without_opens(held=(held := HeldRequests())):
            with subprocess.Popen(["sh", "-c", script], cwd=AWAY, stderr=subprocess.PIPE, text=True) as job:
                assert select.select([held.shims_end], [], [], LIMIT_S)[0]
                ((_, end, _),) = held.take()
                (AWAY / "other").touch()  # the held thread locks no directory
                end(errno.EXDEV)
                assert os.strerror(errno.EXDEV) in job.communicate()[1]

    in_lab(tmp_path, work)


def test_a_line_in_an_inherited_log_is_not_split_at_a_page_boundary(tmp_path: Path) -> None:
    def work() -> None:
        with without_opens() as lab, open(HOME / "log", "ab", buffering=0) as log:
            assert lab.inherited is not None
            paths = [f"{AWAY}{inherited_path(lab.inherited.add(log.fileno(), is_log=False))}" for _ in "ab"]
            line = "x" * 2999
            scripts = [f"exec >> {path}; for n in $(seq 200); do echo {line}; done" for path in paths]
            assert [job.wait() for job in [subprocess.Popen(["sh", "-c", script]) for script in scripts]] == [0, 0]
            lab.after_job()
            assert (HOME / "log").read_text().splitlines() == [line] * 400

    in_lab(tmp_path, work)


def test_a_rollback_is_refused_if_a_cached_input_has_changed(tmp_path: Path) -> None:
    def work() -> None:
        inputs = {"small": "cat", "large": "cat", "empty": "cat", "directory": "ls"}
        sh("echo a > small; head -c 1M /dev/zero > large; : > empty; mkdir directory", HOME)
        time.sleep(SETTLED_S)
        with with_undo_logs() as (lab, undo, jobs):
            for number, (name, reader) in enumerate(inputs.items()):
                for job in (2 * number + 1, 2 * number + 2):
                    undo.begin(job)
                    lab.before_job()
                    assert jobs.run(job, f"{reader} {name}; echo > out{job}", subprocess.DEVNULL) == 0
                lab.after_job()
                assert roll_back(undo, job - 1) is None
                (HOME / name).rename(HOME / f"{name}.old")
                assert roll_back(undo, job) == NotUndone.UNDO_INPUT_CHANGED(), name
                assert (HOME / f"out{job}").exists()

    in_lab(tmp_path, work)


def test_a_rebuild_after_an_edit_can_be_rolled_back(tmp_path: Path) -> None:
    def work() -> None:
        sh("echo > header; for n in 2 3; do echo old > $n.o; echo old > $n.d; done", HOME)
        time.sleep(SETTLED_S)
        with with_undo_logs() as (lab, undo, jobs):
            lab.before_job()  # the first flush compares all inputs, and the next only those that the leases report
            assert jobs.run(1, "cat header", subprocess.DEVNULL) == 0
            os.statvfs(AWAY)
            sh("echo edited > header", HOME)
            before = contents(HOME)
            time.sleep(SETTLED_S)
            for job in (2, 3):
                undo.begin(job)
                lab.before_job()
            for job in (2, 3):
                assert jobs.run(job, f"test -s {job}.o; rm {job}.o; cat header > {job}.o; echo new > {job}.d") == 0
            lab.after_job()
            assert [roll_back(undo, job) for job in (2, 3)] == [None, None]
            assert contents(HOME) == before

    in_lab(tmp_path, work)


def test_a_job_that_reads_a_changed_file_makes_the_rollback_of_its_writer_inexact(tmp_path: Path) -> None:
    def work() -> None:
        sh("echo old | tee rewritten > old", HOME)
        time.sleep(SETTLED_S)
        changes = {"new": "echo a > new", "rewritten": "echo a > rewritten", "renamed": "mv old renamed"}
        with with_undo_logs() as (lab, undo, jobs):
            assert jobs.run(reader := 9, "cat rewritten old", subprocess.DEVNULL) == 0
            for writer, (name, change) in enumerate(changes.items(), 1):
                undo.begin(writer)
                assert jobs.run(writer, f"{change}; cat {name}", subprocess.DEVNULL) == 0
                lab.after_job()
                assert undo.why_void(writer) is None, name
                assert jobs.run(reader, f"cat {name}", subprocess.DEVNULL) == 0
                assert roll_back(undo, writer) == INEXACT, name

    in_lab(tmp_path, work)
