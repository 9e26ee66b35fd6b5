"""The undo log, behind a real mount: what it takes back, and what voids a point."""

import asyncio
import errno
import fcntl
import os
import shutil
import signal
import struct
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from migrated.core.reasons.losing import WhyLost
from migrated.core.reasons.undoing import NotExact, NotUndone
from migrated.linux import fs_syscalls
from migrated.mfs.client.job_numbers import JobNumbers
from migrated.mfs.modes import ServerConfig, ServerMode
from migrated.mfs.protocol.inherited_paths import inherited_path
from migrated.mfs.server.caching.attr_leases import is_settled
from migrated.mfs.server.undo import control
from migrated.mfs.server.undo.control import Inexact, UndoControl, Undone
from migrated.mfs.server.undo.set_aside_store import SetAsideStore
from omprotocol.reason import Reason
from tests.support.mfs_lab import AWAY, HOME, USER, Lab, as_user, eventually, in_lab
from tests.support.mfs_script import Script, picture
from tests.support.undo_lab import INEXACT, SET_ASIDE, STATE, contents, logged, mapper, roll_back, sh, undone

pytestmark = [pytest.mark.root, pytest.mark.fuse]
STANDING = ServerConfig(ServerMode.STANDING)
OLD_FILES = "mkdir d1 mfs; seq 30000 > a; echo b > b; ln b c; ln -s a long; echo e > d1/a; touch -d 2001-01-01 a b d1/a"


def state() -> object:
    """Taking it opens every file, and so voids a point."""
    return picture(HOME), {path: path.lstat().st_mtime_ns for path in HOME.rglob("*") if not path.is_dir()}


def with_old_files(tmp_path: Path, work: Callable[[], None]) -> None:
    def prepared() -> None:
        sh(OLD_FILES, HOME)
        work()

    in_lab(tmp_path, prepared)


@pytest.mark.parametrize(
    "script",
    [
        "echo more >> a; echo more >> b; echo new > d1/a; truncate -s 5 d1/a; chmod 400 a; touch b",
        "echo x | dd of=a bs=1 seek=70000 conv=notrunc status=none; truncate -s 9 a; seq 50000 >> a",
        "echo x >> b; rm a b c long; mkdir -m 700 z; echo y > z/y; ln -s nothing b",
        "mv a z; mv b a; mv z b; mv d1/a c; echo x > c",
        "mkdir -m 700 new; mv a new; gzip d1/a; gunzip d1/a.gz",
        "echo new > t; mv t a; mkdir -m 700 x x/y; cp b x/y/b; mv x/y w; ln b w/link; rm b c; chmod 500 w",
        "for n in 1 2 3; do mkdir t; echo $n > t/t; exec 3>> t/t; rm -r t; echo $n >&3; done; fallocate -p -l 9999 a",
    ],
)
def test_the_files_are_as_they_were(tmp_path: Path, script: str) -> None:
    def work() -> None:
        before = state()
        with logged() as (_, undo):
            sh(script)
            assert roll_back(undo) is None
            assert state() == before

    with_old_files(tmp_path, work)


def test_random_changes_are_undone_or_left_alone(tmp_path: Path) -> None:
    def work() -> None:
        undone = 0
        for seed in range(16):
            for path in HOME.iterdir():
                shutil.rmtree(path) if path.is_dir() else path.unlink()
            sh(OLD_FILES.replace("ln -s a long;", ""), HOME)
            before = state()
            with logged() as (_, undo):
                as_user(USER, lambda seed=seed: Script(seed).run(AWAY, 60))  # type: ignore[misc]
                if (why := roll_back(undo, may_be_inexact=True)) is None:
                    assert state() == before, seed
                    undone += 1
                else:
                    assert why.code in (NotUndone.UNDO_UNSUPPORTED.code, NotUndone.UNDO_UNREADABLE.code), seed
            subprocess.run(["find", HOME, "-type", "l", "-delete"], check=True)
        assert undone >= 3

    in_lab(tmp_path, work)


@pytest.mark.parametrize(
    ("by_job", "at_home", "why"),
    [
        ("echo x > new", "chmod 600 new", NotUndone.UNDO_USED_BY_OTHERS),
        ("echo x > a", "echo y >> a", NotUndone.UNDO_USED_BY_OTHERS),
        ("cat a > /dev/null; echo x >> a", "echo y >> a", NotUndone.UNDO_USED_BY_OTHERS),
        ("echo x >> a; cat a > /dev/null", "echo y >> a", NotUndone.UNDO_USED_BY_OTHERS),
        ("echo x > a", "chmod 600 a", NotUndone.UNDO_USED_BY_OTHERS),
        ("head -c 9 /dev/zero >> a", "echo y >> a", NotUndone.UNDO_USED_BY_OTHERS),
        (": > new; echo x >> new", "echo y >> new", NotUndone.UNDO_USED_BY_OTHERS),
        ("mkdir new; echo x >> new/log", "echo y >> new/log", NotUndone.UNDO_USED_BY_OTHERS),
        ("cp a new", "rm a", NotUndone.UNDO_INPUT_CHANGED),
        ("cp a new", "echo y >> a", NotUndone.UNDO_INPUT_CHANGED),
        ("cp long new", "ln -sf b long", NotUndone.UNDO_INPUT_CHANGED),
        ("ls d1 > new", "rm -r d1", NotUndone.UNDO_INPUT_CHANGED),
        ("cp d1/a new", "mv d1 d2", NotUndone.UNDO_INPUT_CHANGED),
        ("gzip -c d1/a > new; rm d1/a", "rmdir d1", NotUndone.UNDO_DIRECTORY_CHANGED),
        ("echo x > d1/new", "mv d1 d2", NotUndone.UNDO_DIRECTORY_CHANGED),
        ("echo x > d1/new", "chmod 500 d1", NotUndone.UNDO_DIRECTORY_CHANGED),
        ("echo x >> d1/a", "mv d1 d2", NotUndone.UNDO_DIRECTORY_CHANGED),
        ("echo x > b", "", NotUndone.UNDO_UNSUPPORTED),
        ("echo x >> a; mv a z", "", NotUndone.UNDO_UNSUPPORTED),
        ("rm a; mkdir a", "", NotUndone.UNDO_UNSUPPORTED),
        ("echo x > new", "ln new other", NotUndone.UNDO_USED_BY_OTHERS),
        ("echo x > new", "mv new other", NotUndone.UNDO_USED_BY_OTHERS),
        ("rm a", "echo y > a", NotUndone.UNDO_USED_BY_OTHERS),
        ("mkdir new", "echo y > new/y", NotUndone.UNDO_USED_BY_OTHERS),
        ("mv d1 d2", "", NotUndone.UNDO_UNSUPPORTED),
        ("mkfifo new", "", NotUndone.UNDO_UNSUPPORTED),
        ("flock a true", "", NotUndone.UNDO_LOCK),
        ("echo x > roots", "", NotUndone.UNDO_NOT_OWNER),
        ("rm large", "", NotUndone.UNDO_TOO_LARGE),
        ("echo > large", "", NotUndone.UNDO_TOO_LARGE),
        ("ls > /dev/null; test -d mfs", "", NotUndone.UNDO_CLUSTER_FILES),
    ],
)
def test_nothing_is_undone(tmp_path: Path, by_job: str, at_home: str, why: NotUndone) -> None:
    def work() -> None:
        sh("truncate -s 2G large", HOME)
        (HOME / "roots").touch()
        (HOME / "roots").chmod(0o666)
        with logged() as (_, undo):
            sh(f"echo kept > witness; {by_job}")
            sh(at_home, HOME)
            assert roll_back(undo, may_be_inexact=True) == why()
            sh("echo more >> witness")
            assert (HOME / "witness").read_text() == "kept\nmore\n"

    with_old_files(tmp_path, work)


@pytest.mark.parametrize(
    ("by_job", "at_home", "difference", "left"),
    [
        ("echo x > new", "cat new > /dev/null", NotExact.INEXACT_READ(path="/new"), {}),
        ("echo x >> b", "wc -l b > /dev/null", NotExact.INEXACT_READ(path="/b"), {}),
        ("echo x > d1/a", "cat d1/a > /dev/null", NotExact.INEXACT_READ(path="/d1/a"), {}),
        ("echo x >> d1/a", "echo y >> d1/a", NotExact.INEXACT_LINES(path="/d1/a"), {"d1/a": b"e\nx\ny\n"}),
        ("echo x >> new", "echo y >> new", NotExact.INEXACT_LINES(path="/new"), {"new": b"x\ny\n"}),
        ("mkdir -p new/deeper", "mkdir -p new", NotExact.INEXACT_DIRECTORY(path="/new"), {}),
    ],
)
def test_what_others_have_used_is_undone_only_on_request(
    tmp_path: Path, by_job: str, at_home: str, difference: Reason, left: dict[str, bytes]
) -> None:
    def work() -> None:
        before = contents(HOME)
        with logged() as (_, undo):
            sh(f"echo kept > witness; {by_job}")
            sh(at_home, HOME)
            assert asyncio.run(undo.roll_back()) == Inexact((difference,))
            assert undo.is_inexact()
            assert (HOME / "witness").exists()
            assert undone(undo, may_be_inexact=True).differences == (difference,)
        assert contents(HOME) == before | left

    with_old_files(tmp_path, work)


def test_a_file_that_another_process_has_read_still_counts_after_its_removal(tmp_path: Path) -> None:
    def work() -> None:
        with logged() as (_, undo):
            sh("echo x > message")
            sh("cat message > /dev/null", HOME)
            sh("rm message")
            assert roll_back(undo) == INEXACT

    in_lab(tmp_path, work)


WATCH = "ctypes.CDLL(None).inotify_add_watch(ctypes.CDLL(None).inotify_init(), b'd1/a', 2)"


@pytest.mark.parametrize(
    ("by_job", "use", "why"),
    [
        ("mkdir -m 700 new", "os.chdir('new')", NotUndone.UNDO_USED_BY_OTHERS()),
        ("mkdir -m 700 new", "os.open('new', os.O_RDONLY)", NotUndone.UNDO_USED_BY_OTHERS()),
        ("echo x > new", "os.open('new', os.O_PATH)", INEXACT),
        ("echo x > d1/a", WATCH, INEXACT),
    ],
)
def test_no_process_loses_what_it_holds_without_an_event(tmp_path: Path, by_job: str, use: str, why: Reason) -> None:
    def work() -> None:
        with logged() as (_, undo):
            sh(by_job)
            command = [sys.executable, "-IS", "-c", f"import ctypes, os; {use}; print(flush=True); input()"]
            with subprocess.Popen(command, cwd=HOME, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as other:
                assert other.stdout.read(1)
                assert roll_back(undo) == why
                other.communicate(b"\n")

    with_old_files(tmp_path, work)


@pytest.mark.parametrize("by_job", ["echo x > d1/a", "rm d1/a"])
def test_a_file_does_not_come_back_with_the_default_list_of_its_directory(tmp_path: Path, by_job: str) -> None:
    entries = [(1, 7, -1), (2, 7, 65534), (4, 5, -1), (16, 7, -1), (32, 5, -1)]  # owner, nobody, group, mask, others
    default = struct.pack("=I", 2) + b"".join(struct.pack("=HHi", *one) for one in entries)

    def work() -> None:
        (HOME / "d1/a").chmod(0o640)
        os.setxattr(HOME / "d1", "system.posix_acl_default", default)
        with logged() as (_, undo):
            sh(by_job)
            assert roll_back(undo) is None
        assert (os.listxattr(HOME / "d1/a"), (HOME / "d1/a").stat().st_mode & 0o777) == ([], 0o640)

    with_old_files(tmp_path, work)


def test_a_reader_that_had_the_file_open_is_noticed_soon(tmp_path: Path) -> None:
    def work() -> None:
        with (HOME / "d1/a").open() as reader, logged(options=ServerConfig(ServerMode.BODY)) as (_, undo):
            sh("echo x > d1/a")
            assert not undo.is_inexact()
            assert reader.read() == "x\n"
            eventually(lambda: (AWAY / "a").exists() and undo.is_inexact(), "the point stays exact")

    with_old_files(tmp_path, work)


def test_a_mark_begins_anew_and_a_rollback_is_a_fence(tmp_path: Path) -> None:
    async def go(undo: UndoControl) -> None:
        sh("echo x > a; mkfifo fifo")
        undo.end()
        before = state()
        undo.begin()
        await undo.mark()
        with (AWAY / "b").open("ab", buffering=0) as file:
            sh("echo y > a; rm d1/a")
            assert isinstance(await undo.roll_back(), Undone)
            for change in (lambda: file.write(b"late"), (AWAY / "late").mkdir, (AWAY / "b").unlink):
                with pytest.raises(OSError, match=os.strerror(errno.EIO)):
                    change()
        assert state() == before

    def work() -> None:
        with logged() as (_, undo):
            asyncio.run(go(undo))

    with_old_files(tmp_path, work)


def test_a_file_that_was_open_at_the_point_cannot_come_back_as_a_copy(tmp_path: Path) -> None:
    def work() -> None:
        with logged() as (_, undo):
            with (AWAY / "a").open():
                asyncio.run(undo.mark())
            sh("rm a")
            assert undo.why_void() == NotUndone.UNDO_OPEN_FILE_REMOVED()

    with_old_files(tmp_path, work)


def test_a_full_disk_voids_the_point_and_fails_no_write(tmp_path: Path) -> None:
    def work() -> None:
        fs_syscalls.mount("none", str(HOME), "tmpfs", 0, "size=4k")
        sh("echo old > a", HOME)
        with logged() as (_, undo):
            sh("echo new > a")
            assert roll_back(undo) == NotUndone.UNDO_DISK_FULL()
            assert (HOME / "a").read_text() == "new\n"

    with_old_files(tmp_path, work)


def test_without_its_server_only_a_job_that_has_changed_nothing_can_go_back(tmp_path: Path) -> None:
    async def both(undo: UndoControl) -> list[Reason | Undone]:
        return [await undo.roll_back(job) for job in (1, 2)]

    def work() -> None:
        undo = UndoControl(STATE, None)
        undo.begin(1)
        undo.begin(2)
        lab = Lab(undo=undo, user=USER)
        undo.forked()
        sh("echo x > new")
        os.kill(lab.server_pid, signal.SIGKILL)
        assert asyncio.run(both(undo)) == [NotUndone.UNDO_SERVER_ENDED(), Undone()]

    in_lab(tmp_path, work)


class Jobs:
    """Runs scripts on a standing connection, each in a PID namespace as in a standing jail."""

    def __init__(self) -> None:
        self.numbers = JobNumbers(None)
        self.numbers.set_jail(os.open("/proc", os.O_PATH))

    def run(self, job: int, script: str, stdout: int | None = None) -> int:
        async def run() -> None:
            self.numbers.add(job, int(Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text()))
            await asyncio.to_thread(process.communicate, b"\n")

        command = ["unshare", "--pid", "--fork", "sh", "-ec", f"echo >&2; read go; cd {AWAY}; {script}"]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=stdout, stderr=subprocess.PIPE) as process:
            assert process.stderr is not None
            process.stderr.read(1)
            asyncio.run(run())
        return process.returncode


def test_the_jobs_of_a_standing_connection_have_their_own_logs(tmp_path: Path) -> None:
    def work() -> None:
        jobs = Jobs()
        with logged(options=STANDING, jobs=jobs.numbers) as (lab, undo):
            for job, script in enumerate(["echo > one; rm a", "echo > two", "echo > three", "cat three", "ls mfs"], 1):
                undo.begin(job)
                assert jobs.run(job, script, subprocess.DEVNULL) == 0
            lab.after_job()
            assert [undo.why_void(job) for job in range(1, 6)] == [
                *(None, None, None, None),
                NotUndone.UNDO_CLUSTER_FILES(),
            ]
            assert roll_back(undo, 3) == INEXACT
            assert roll_back(undo, 1) is None
            assert jobs.run(1, "echo > late") != 0
            assert jobs.run(2, "echo > more") == 0
            assert {"a", "one", "two", "three", "late", "more"} & set(os.listdir(HOME)) == {"a", "two", "three", "more"}

    with_old_files(tmp_path, work)


def test_a_change_by_no_known_job_voids_all_points(tmp_path: Path) -> None:
    def work() -> None:
        with logged(options=STANDING, jobs=Jobs().numbers) as (_, undo):
            sh("echo > new")
            assert undo.why_void(1) == NotUndone.UNDO_UNATTRIBUTED()

    in_lab(tmp_path, work)


@pytest.mark.parametrize("then_at_home", [b"", b"more\n"])
def test_the_diagnostics_of_a_compiler_are_cut_back_unless_others_follow(tmp_path: Path, then_at_home: bytes) -> None:
    def work() -> None:
        jobs, log = Jobs(), os.open(HOME / "log", os.O_CREAT | os.O_WRONLY, 0o644)
        os.write(log, b"home\n")
        with logged(options=STANDING, jobs=jobs.numbers) as (lab, undo):
            assert lab.inherited is not None
            undo.begin(1, (os.stat(log).st_dev, os.stat(log).st_ino))
            path = f"{AWAY}{inherited_path(lab.inherited.add(log, is_log=True))}"
            with open(os.open(path, fcntl.fcntl(log, fcntl.F_GETFL)), "wb") as theirs:
                theirs.seek(5)
                assert jobs.run(1, "echo job; echo job", theirs.fileno()) == 0
                lab.after_job()
                os.write(log, then_at_home)
                assert undone(undo).differences == ()
        os.write(log, b"end\n")
        assert (HOME / "log").read_bytes() == (b"home\njob\njob\nmore\nend\n" if then_at_home else b"home\nend\n")

    in_lab(tmp_path, work)


def test_what_is_taken_away_is_set_aside_with_its_rights(tmp_path: Path) -> None:
    def work() -> None:
        with logged() as (_, undo):
            sh("mkdir -m700 new; echo x >new/x; chmod 540 new/x; ln -s x new/y; echo over >d1/a; echo more >>b; rm a")
            directory = undone(undo).directory
        assert directory is not None
        assert contents(directory) == {"new/x": b"x\n", "new/y": b"x", "d1/a": b"over\n", "b.from-byte-2": b"more\n"}
        found = [(status.st_uid, status.st_mode & 0o777) for status in map(os.stat, (directory, directory / "new/x"))]
        assert found == [(USER, 0o700), (USER, 0o540)]
        store = SetAsideStore(STATE)
        store.expire(time.time() + 6.9 * 24 * 3600)
        assert directory.exists()
        store.expire(time.time() + 7.1 * 24 * 3600)
        assert not directory.exists()

    with_old_files(tmp_path, work)


@pytest.mark.parametrize("lack", ["disk", "share", "directory"])
def test_without_room_to_set_files_aside_there_is_no_rollback(
    tmp_path: Path, lack: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def work() -> None:
        SET_ASIDE.mkdir()
        if lack == "share":
            monkeypatch.setattr(control, "SET_ASIDE_BYTES_MAX", 1 << 20)
            (SetAsideStore(STATE).add(1, USER) / "earlier").write_bytes(bytes(1 << 20))
        else:
            fs_syscalls.mount("none", str(SET_ASIDE), "tmpfs", fs_syscalls.MS_RDONLY * (lack == "directory"), "size=1m")
        earlier = os.listdir(SET_ASIDE)
        with logged() as (_, undo):
            sh("echo x > new; rm a")
            assert roll_back(undo) == NotUndone.UNDO_NO_ROOM()
        assert {"a", "new"} & set(os.listdir(HOME)) == {"new"}
        assert os.listdir(SET_ASIDE) == earlier

    with_old_files(tmp_path, work)


@pytest.mark.parametrize(
    "by_job", ["printf x | dd of=a conv=notrunc status=none", "head -c 9 /dev/zero >> a", "mv a z"]
)
def test_a_file_that_another_process_has_mapped_is_left_alone(tmp_path: Path, by_job: str) -> None:
    def work() -> None:
        with mapper(HOME / "a"), logged() as (_, undo):
            sh(by_job)
            assert roll_back(undo) == NotUndone.UNDO_USED_BY_OTHERS()

    with_old_files(tmp_path, work)


def test_a_rollback_that_is_called_off_leaves_no_trace_and_can_be_repeated(tmp_path: Path) -> None:
    async def twice(undo: UndoControl) -> None:
        assert await undo.roll_back(why_not_now=WhyLost.RECOVERY_SIGNALLED) == WhyLost.RECOVERY_SIGNALLED()
        assert {"a", "new"} & set(os.listdir(HOME)) == {"new"}
        assert not os.listdir(SET_ASIDE)
        assert isinstance(await undo.roll_back(), Undone)

    def work() -> None:
        before = state()
        with logged() as (_, undo):
            sh("echo x > new; rm a")
            asyncio.run(twice(undo))
        assert state() == before

    with_old_files(tmp_path, work)


@pytest.mark.parametrize("first", ["true", "echo x > new; rm a"])
def test_a_change_by_the_job_during_a_rollback_only_puts_it_off(tmp_path: Path, first: str) -> None:
    async def twice(undo: UndoControl) -> None:
        assert await undo.roll_back(why_not_now=lambda: sh("echo y > late")) == WhyLost.RECOVERY_STILL_WRITING()
        assert (HOME / "late").exists()
        assert isinstance(await undo.roll_back(), Undone)

    def work() -> None:
        before = state()
        with logged() as (_, undo):
            sh(first)
            asyncio.run(twice(undo))
        assert state() == before

    with_old_files(tmp_path, work)


@pytest.mark.parametrize("log", ["b", "new", "roots"])
def test_lines_in_a_common_log_stay_on_request(tmp_path: Path, log: str) -> None:
    def work() -> None:
        (HOME / "roots").touch()
        (HOME / "roots").chmod(0o666)
        jobs = Jobs()
        with logged(options=STANDING, jobs=jobs.numbers) as (lab, undo):
            undo.begin(2)
            assert jobs.run(1, f"echo one >> {log}; echo > result") == 0
            assert jobs.run(2, f"echo two >> {log}") == 0
            lab.after_job()
            sh(f"echo home >> {log}", HOME)
            assert [roll_back(undo, job) for job in (1, 2)] == [INEXACT] * 2
            lines = (NotExact.INEXACT_LINES(path=f"/{log}"),)
            assert [undone(undo, job, may_be_inexact=True).differences for job in (1, 2)] == [lines] * 2
        assert (HOME / log).read_text().endswith("one\ntwo\nhome\n")
        assert not (HOME / "result").exists()

    with_old_files(tmp_path, work)


def test_an_open_that_the_proxy_has_answered_counts_for_its_own_job_only(tmp_path: Path) -> None:
    def work() -> None:
        jobs = Jobs()
        with logged(options=STANDING, jobs=jobs.numbers) as (lab, undo):
            eventually(lambda: is_settled((HOME / "d1/a").stat()), "the file keeps changing")
            for job, script in enumerate(["cp d1/a one", "echo > two", "cp d1/a three"], 1):
                undo.begin(job)
                assert jobs.run(job, script) == 0
            lab.after_job()
            sh("rm d1/a", HOME)
            changed = NotUndone.UNDO_INPUT_CHANGED()
            assert [roll_back(undo, job) for job in (1, 2, 3)] == [changed, None, changed]

    with_old_files(tmp_path, work)


def test_the_log_of_an_ended_job_is_freed(tmp_path: Path) -> None:
    def work() -> None:
        jobs = Jobs()
        with logged(options=STANDING, jobs=jobs.numbers) as (lab, undo):

            def is_kept() -> bool:
                lab.before_job()
                links = subprocess.run(["ls", "-l", f"/proc/{lab.server_pid}/fd"], capture_output=True, check=False)
                return b"/a (deleted)" in links.stdout

            assert jobs.run(1, "rm a") == 0
            assert is_kept()
            undo.end(1)
            eventually(lambda: not is_kept(), "the removed file still takes room")

    with_old_files(tmp_path, work)
