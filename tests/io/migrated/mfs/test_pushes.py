"""A compiler jail gets the names that another has looked up, and loses none of its guarantees by that."""

import contextlib
import os
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from migrated.core.reasons.undoing import NotUndone
from migrated.linux import fs_syscalls
from migrated.mfs.server.standing.lookup_journal import RECORDS, JournaledName, LookupJournal
from migrated.mfs.server.undo.control import UndoControl
from omlab.kernel import MS_SHARED
from omprotocol import linux_calls
from tests.io.migrated.mfs.test_no_opens import without_opens
from tests.io.migrated.mfs.test_standing import CHANGES, IN_OPEN, SETTLED_S, view, without_home
from tests.io.migrated.mfs.test_undo import Jobs
from tests.support.mfs_lab import AWAY, HOME, USER, eventually, in_lab
from tests.support.undo_lab import STATE, roll_back, sh

pytestmark = [pytest.mark.root, pytest.mark.fuse]
FIRST = Path("/mnt/first")


@contextlib.contextmanager
def on_the_first_host() -> Iterator[LookupJournal]:
    """The files have settled, and a further read changes no access time."""
    time.sleep(SETTLED_S)
    sh("find . -type f -exec cat {} + > /dev/null; find . -type l -exec readlink {} + > /dev/null", HOME)
    with without_opens(away=FIRST, lookups=(lookups := LookupJournal())):
        yield lookups


def test_a_second_host_gets_programs_and_headers_but_no_sources(tmp_path: Path) -> None:
    def job(root: Path) -> None:
        names = "usr/lib/link.so", "usr/include/bits/deep.h", "project/own.h"
        assert [(root / name).read_text() for name in names] == ["library\n", "deep\n", "own\n"]
        assert not (root / "usr/include/missing.h").exists()

    def work() -> None:
        sh("mkdir -p usr/lib usr/include/bits project; echo deep > usr/include/bits/deep.h", HOME)
        sh("echo library > real.so.1; ln -s real.so.1 link.so", HOME / "usr/lib")
        sh("echo own > own.h; echo > first.c; echo > second.c", HOME / "project")
        with on_the_first_host() as lookups:
            (FIRST / "project/first.c").read_text()
            job(FIRST)
        watch = fs_syscalls.inotify_init(os.O_NONBLOCK)
        fs_syscalls.inotify_add_watch(watch, str(HOME / "project/first.c"), IN_OPEN)
        with without_opens(lookups=lookups) as lab:
            (AWAY / "project/second.c").read_text()
            with without_home(lab):
                job(AWAY)
        assert not list(fs_syscalls.inotify_events(watch))

    in_lab(tmp_path, work)


def test_a_source_brings_the_headers_that_it_includes(tmp_path: Path) -> None:
    def work() -> None:
        (HOME / "main.c").write_text('#include "outer.h"\n#include "elsewhere.h"\n#include ".."\n')
        (HOME / "outer.h").write_text('# include "inner.h"\n#include "outer.h"\n')
        (HOME / "inner.h").write_text("inner")
        time.sleep(SETTLED_S)
        with without_opens() as lab:
            (AWAY / "main.c").read_text()
            with without_home(lab):
                assert (AWAY / "inner.h").read_text() == "inner"
                assert not (AWAY / "elsewhere.h").exists()

    in_lab(tmp_path, work)


def test_a_change_after_the_push_is_seen(tmp_path: Path) -> None:
    def work() -> None:
        fs_syscalls.mount("none", str(HOME), None, MS_SHARED)
        (HOME / "links").mkdir()
        for name in CHANGES:
            sh(f"mkdir '{name}'; cd '{name}'; printf old > file; touch witness", HOME)
        with on_the_first_host() as lookups:
            before = {name: view(FIRST / name) for name in CHANGES if (FIRST / name / "witness").exists()}
        with without_opens(lookups=lookups) as lab:
            for name, change in CHANGES.items():
                assert not (AWAY / name / "source.c").exists()
                with without_home(lab):
                    assert (AWAY / name / "witness").exists()
                change(HOME / name / "file")
                lab.before_job()
                assert view(AWAY / name) == view(HOME / name) != before[name], name

    in_lab(tmp_path, work)


def test_a_pushed_file_is_an_input_once_it_is_read_and_is_let_go_when_removed(tmp_path: Path) -> None:
    def is_open(pid: int, name: str) -> bool:
        return name in subprocess.run(["ls", "-l", f"/proc/{pid}/fd"], capture_output=True, text=True).stdout

    def work() -> None:
        sh("echo > used.h; echo > unused.h; echo > source.c", HOME)
        with on_the_first_host() as lookups:
            sh("cat used.h unused.h > /dev/null", FIRST)
        jobs, undo = Jobs(), UndoControl(STATE, None)
        with contextlib.closing(undo), without_opens(jobs, undo=undo, user=USER, lookups=lookups) as lab:
            undo.forked()
            for job in (1, 2):
                undo.begin(job)
                lab.before_job()
                assert jobs.run(job, f"cat source.c used.h > {job}.o") == 0
            lab.after_job()
            assert is_open(lab.server_pid, "unused.h")
            (HOME / "unused.h").unlink()
            lab.before_job()
            eventually(lambda: not is_open(lab.server_pid, "unused.h"), "the removed file keeps its space")
            assert roll_back(undo, 1) is None
            sh("echo edited > used.h", HOME)
            assert roll_back(undo, 2) == NotUndone.UNDO_INPUT_CHANGED()

    in_lab(tmp_path, work)


def test_the_outputs_of_other_hosts_cost_no_round_trip(tmp_path: Path) -> None:
    def work() -> None:
        sh("mkdir project; echo > project/own.h", HOME)
        time.sleep(SETTLED_S)
        with without_opens() as lab, open(AWAY / "project/own.o", "w+b", buffering=0) as output:
            output.write(b"co")
            linux_calls.pwrite(output.fileno(), b"de", 2, linux_calls.RWF_DSYNC)  # which the proxy does not acknowledge
            assert os.fstat(output.fileno()).st_size == 4
            lab.after_job()
            for name in ("one.o", "two.o"):
                (AWAY / "project").stat()
                (HOME / "project" / name).touch()
                lab.before_job()
            os.statvfs(AWAY)  # home has sent all that follows the invalidations
            with without_home(lab):
                assert (AWAY / "project").stat().st_mtime_ns == (HOME / "project").stat().st_mtime_ns
                assert os.pread(output.fileno(), 100, 0) == b"code"
            (AWAY / "project/inner").mkdir()
            assert (AWAY / "project").stat().st_nlink == (HOME / "project").stat().st_nlink

    in_lab(tmp_path, work)


def test_the_first_read_of_a_header_ends_no_lease(tmp_path: Path) -> None:
    def work() -> None:
        (HOME / "new.h").write_bytes(b"text")
        time.sleep(SETTLED_S)
        with without_opens() as lab:
            assert (AWAY / "new.h").read_bytes() == (HOME / "new.h").read_bytes()
            lab.before_job()
            with without_home(lab):
                assert (AWAY / "new.h").read_bytes() == b"text"

    in_lab(tmp_path, work)


def test_the_journal_keeps_the_newest_names() -> None:
    journal, records = LookupJournal(), [JournaledName((1, 2), b"%d" % number, True) for number in range(RECORDS + 2)]
    for record in (*records, JournaledName((1, 2), bytes(200), True)):
        journal.add(record)
    assert [list(journal.take()) for _ in range(2)] == [records[2:], []]
