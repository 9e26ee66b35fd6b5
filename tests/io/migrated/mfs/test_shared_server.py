"""One server for the compiler jails of two hosts: they see each other's changes, and share no job's fate."""

import asyncio
import contextlib
import os
import signal
import struct
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from migrated.core.reasons.undoing import NotUndone
from migrated.linux import fs_syscalls
from migrated.mfs.protocol.fuse_constants import ROOT_ID, Opcode
from migrated.mfs.protocol.fuse_init import KNOWS_NO_OPENS, KNOWS_STANDING, offer_extensions
from migrated.mfs.protocol.fuse_wire import request
from migrated.mfs.protocol.inherited_paths import inherited_path
from omlab.kernel import MS_SHARED
from tests.io.migrated.mfs.test_no_opens import without_opens
from tests.io.migrated.mfs.test_standing import CHANGES, SETTLED_S, view
from tests.io.migrated.mfs.test_undo import Jobs
from tests.support.mfs_lab import HOME, USER, Lab, add_link, compiler_server, eventually, in_lab, mounted
from tests.support.undo_lab import contents, roll_back, sh

pytestmark = [pytest.mark.root, pytest.mark.fuse]
OTHER = Path("/mnt/other")


class Host(NamedTuple):
    lab: Lab
    jobs: Jobs

    def run(self, job: int, script: str) -> None:
        self.lab.undo.begin(job)
        self.lab.before_job()
        assert self.jobs.run(job, f"cd {self.lab.away}; {script}", subprocess.DEVNULL) == 0, script
        self.lab.after_job()


@contextlib.contextmanager
def two_hosts(user: int = USER) -> Iterator[tuple[Host, Host]]:
    server, jobs = compiler_server(user), (Jobs(), Jobs())
    with (
        without_opens(jobs[0], server=server, has_undo_logs=True) as first,
        without_opens(jobs[1], server=server, has_undo_logs=True, away=OTHER) as second,
    ):
        yield Host(first, jobs[0]), Host(second, jobs[1])


@pytest.mark.parametrize("age_s", [0, SETTLED_S])
def test_both_hosts_see_a_change_at_home(tmp_path: Path, age_s: float) -> None:
    """The first has asked for the new state before the check for the second."""

    def work() -> None:
        fs_syscalls.mount("none", str(HOME), None, MS_SHARED)
        (HOME / "links").mkdir()
        for name in CHANGES:
            sh(f"mkdir '{name}'; printf old > '{name}/file'", HOME)
        time.sleep(age_s)
        with two_hosts(user=0) as hosts:
            for name, change in CHANGES.items():
                before = [view(host.lab.away / name) for host in hosts * 3]
                change(HOME / name / "file")
                for host in hosts:
                    host.lab.before_job()
                    assert view(host.lab.away / name) == view(HOME / name) != before[0], name

    in_lab(tmp_path, work)


@pytest.mark.parametrize("age_s", [0, SETTLED_S])
def test_a_host_sees_what_the_other_has_done(tmp_path: Path, age_s: float) -> None:
    scripts = (
        "echo generated > new",
        "printf new > file",
        "touch -r file ../time; printf new 1<> file; touch -r ../time file",
        "echo more >> file",
        "printf new > draft; mv draft file",
        "mv file new",
        "rm file",
        "rm file; printf new > file",
        "chmod 600 file",
        "ln file new",
        "ln -s file new",
        "mv ../$(basename $PWD) $PWD.old; mkdir $PWD; printf new > $PWD/file",
    )

    def seen(directory: Path) -> object:
        paths = [path for name in ("file", "new") if (path := directory / name).exists()]
        return sorted(os.listdir(directory)), [(one.read_bytes(), one.stat()[0], one.stat()[3:7]) for one in paths]

    def work() -> None:
        for number in range(len(scripts)):
            sh(f"mkdir {number}; printf old > {number}/file", HOME)
        time.sleep(age_s)
        with two_hosts() as (writer, reader):
            for number, script in enumerate(scripts):
                before = [seen(host.lab.away / str(number)) for host in (reader, writer) * 2]
                writer.run(number + 1, f"cd {number}; {script}")
                writer.lab.undo.end(number + 1)
                for host in (reader, writer):
                    host.lab.before_job()
                    assert seen(host.lab.away / str(number)) == seen(HOME / str(number)) != before[0], script

    in_lab(tmp_path, work)


def test_a_use_on_the_other_host_voids_the_point(tmp_path: Path) -> None:
    """The jobs of the two hosts have the same numbers."""
    pairs = (
        ("echo > made", "cat made"),
        ("printf new > written", "printf two 1<> written"),
        ("echo > settled; sleep 1.1", "cat settled"),
    )

    def work() -> None:
        sh("printf old | tee written > kept", HOME)
        time.sleep(SETTLED_S)
        with two_hosts() as (first, second):
            for job, (change, use) in enumerate(pairs, 1):
                first.run(job, change)
                assert asyncio.run(first.lab.undo.why_no_rollback(job)) is None, change
                second.run(job, use)
                assert roll_back(first.lab.undo, job) == NotUndone.UNDO_USED_BY_OTHERS(), change
            before = contents(HOME)
            first.run(10, "cat kept > own; printf new > kept")
            second.run(10, "echo > others")
            assert roll_back(first.lab.undo, 10) is None
            assert contents(HOME) == before | {"others": b"\n"}

    in_lab(tmp_path, work)


def test_a_file_that_is_open_on_the_other_host_is_not_set_back(tmp_path: Path) -> None:
    def work() -> None:
        sh("printf old > read; echo first > log", HOME)
        with two_hosts() as (first, second), open(OTHER / "read") as reader, open(HOME / "log", "ab") as log:
            assert second.lab.inherited is not None
            path = f"{OTHER}{inherited_path(second.lab.inherited.add(log.fileno(), is_log=False, job=7))}"
            log.close()
            with open(path, "ab"):
                first.run(1, "printf new 1<> read")
                first.run(2, "echo second >> log")
                assert roll_back(first.lab.undo, 1) == NotUndone.UNDO_USED_BY_OTHERS()
                assert roll_back(first.lab.undo, 2) is None
            assert (HOME / "log").read_text() == "first\nsecond\n"
            second.lab.before_job()
            assert reader.read() == "new"

    in_lab(tmp_path, work)


def test_a_job_of_a_lost_host_is_undone_while_the_other_goes_on(tmp_path: Path) -> None:
    def work() -> None:
        sh("echo header > common.h", HOME)
        with two_hosts() as (lost, other):
            lost.run(1, "cat common.h > lost.o")
            os.kill(lost.lab.pump_pid, signal.SIGSTOP)
            other.run(1, "cat common.h > one.o")
            assert roll_back(lost.lab.undo, 1) is None
            other.run(2, "test ! -e lost.o; cat common.h > two.o")
            os.kill(lost.lab.pump_pid, signal.SIGCONT)
            assert lost.jobs.run(1, "echo > late") != 0
            assert roll_back(other.lab.undo, 2) is None
            assert set(os.listdir(HOME)) == {"common.h", "one.o"}

    in_lab(tmp_path, work)


def test_a_host_that_takes_no_replies_delays_no_other(tmp_path: Path) -> None:
    def work() -> None:
        server, jobs = compiler_server(USER), Jobs()
        with without_opens(jobs, server=server, has_undo_logs=True) as lab:
            link, _, stream = add_link(server, has_undo_logs=True)
            offer = memoryview(bytearray(struct.pack("=II56x", 7, 36)))
            offer_extensions(offer, KNOWS_STANDING | KNOWS_NO_OPENS)
            stream.sendall(request(Opcode.INIT, 1, 0, offer))
            stream.settimeout(0.5)
            requests = request(Opcode.STATFS, 2, ROOT_ID, bytes(200)) * 1000
            with contextlib.suppress(TimeoutError):  # the server cannot send, and so stops receiving
                while True:
                    stream.sendall(requests)
            Host(lab, jobs).run(1, "echo one > one")
            assert not link.ended()
            link.kill()
            Host(lab, jobs).run(2, "grep one one")

    in_lab(tmp_path, work)


def test_links_come_and_go_and_leave_nothing_behind(tmp_path: Path) -> None:
    def work() -> None:
        sh("mkdir stays goes; echo stays > stays/own.h; echo goes > goes/source.c", HOME)
        time.sleep(SETTLED_S)
        server = compiler_server(USER)
        with without_opens(server=server, away=OTHER) as first:
            assert (OTHER / "stays/own.h").read_text() == "stays\n"
            descriptors = first.server_fds()
            for _ in range(3):
                jobs = Jobs()
                with without_opens(jobs, server=server, has_undo_logs=True) as lab:
                    Host(lab, jobs).run(1, "cat stays/own.h goes/source.c > goes/source.o")
                eventually(lambda: first.server_fds() == descriptors, "the server keeps descriptors of a link")
            assert (OTHER / "goes/source.o").read_text() == "stays\ngoes\n"
        assert server.process.ended()

    in_lab(tmp_path, work)


def test_the_proxy_of_an_older_release_gets_a_standing_connection(tmp_path: Path) -> None:
    def work() -> None:
        server, jobs = compiler_server(USER), (Jobs(), Jobs())
        with (
            without_opens(jobs[0], server=server, has_undo_logs=True) as new,
            mounted(jobs=jobs[1].numbers, server=server, has_undo_logs=True, away=OTHER) as old,
        ):
            Host(new, jobs[0]).run(1, "echo one > one")
            Host(old, jobs[1]).run(1, "cat one > two")
            Host(new, jobs[0]).run(2, "grep one two")
            assert roll_back(new.undo, 1) == roll_back(old.undo, 1) == NotUndone.UNDO_USED_BY_OTHERS()

    in_lab(tmp_path, work)
