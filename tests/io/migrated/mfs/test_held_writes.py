"""Appends to a common log wait for the job's next point, but nothing that the job does later overtakes them."""

import asyncio
from collections.abc import Callable
from pathlib import Path

import pytest

from migrated.core.recovery.log_waits import LogWaits
from migrated.core.recovery.schedule import PointSchedule
from migrated.core.recovery.terms import RecoveryTerms
from migrated.linux.clock import now
from migrated.mfs.modes import ServerConfig, ServerMode
from migrated.mfs.server.undo.control import UndoControl
from migrated.mfs.server.undo.fence import SOLE_JOB
from tests.support.mfs_lab import HOME, eventually, in_lab
from tests.support.undo_lab import INEXACT, logged, roll_back, sh, undone

LOG, BEFORE = HOME / "log", "job\nother\n"


def with_held_line(tmp_path: Path, work: Callable[[UndoControl], None]) -> None:
    def prepared() -> None:
        sh(": > log; : > data; : > lock", HOME)
        with logged(options=ServerConfig(ServerMode.BODY)) as (_, undo):
            sh("echo job >> log")
            eventually(lambda: LOG.read_text() == "job\n", "the job's line")  # a read away would make it an input
            sh("echo other >> log", HOME)
            asyncio.run(undo.mark())
            undo.holds.allowed_at[SOLE_JOB] = now()
            sh("echo held >> log; test $(stat -c %s log) = 15")
            assert LOG.read_text() == BEFORE
            work(undo)

    in_lab(tmp_path, prepared)


@pytest.mark.root
@pytest.mark.fuse
class TestHeldLine:
    def test_a_rollback_drops_it_and_keeps_the_lines_of_others(self, tmp_path: Path) -> None:
        def work(undo: UndoControl) -> None:
            sh("echo behind >> data; test $(stat -c %s data) = 7")
            sh("echo other >> log", HOME)
            assert not undone(undo).differences
            undo.end()
            assert (LOG.read_text(), (HOME / "data").read_text()) == (BEFORE + "other\n", "")

        with_held_line(tmp_path, work)

    def test_it_comes_before_the_next_point(self, tmp_path: Path) -> None:
        def work(undo: UndoControl) -> None:
            asyncio.run(undo.mark())
            assert not undone(undo).differences
            assert LOG.read_text() == BEFORE + "held\n"

        with_held_line(tmp_path, work)

    def test_it_is_written_when_the_point_is_given_up(self, tmp_path: Path) -> None:
        def work(undo: UndoControl) -> None:
            undo.end()
            assert LOG.read_text() == BEFORE + "held\n"

        with_held_line(tmp_path, work)

    @pytest.mark.parametrize("script", [": > flag", "rm data", "grep -q held log", "sync log"])
    def test_nothing_overtakes_it(self, tmp_path: Path, script: str) -> None:
        def work(undo: UndoControl) -> None:
            sh(script)
            assert LOG.read_text() == BEFORE + "held\n"
            assert roll_back(undo) is not None

        with_held_line(tmp_path, work)

    def test_a_recovery_is_inexact_once_it_is_out(self, tmp_path: Path) -> None:
        def work(undo: UndoControl) -> None:
            sh("echo other >> log", HOME)
            undo.holds.release(SOLE_JOB)
            sh("echo next >> log")
            eventually(lambda: LOG.read_text() == BEFORE + "other\nheld\nnext\n", "a further line is held")
            assert roll_back(undo) == INEXACT

        with_held_line(tmp_path, work)

    def test_the_job_can_truncate_its_log(self, tmp_path: Path) -> None:
        def work(_undo: UndoControl) -> None:
            sh("truncate -s 2 log; test $(stat -c %s log) = 2")
            assert LOG.read_text() == "jo"

        with_held_line(tmp_path, work)


@pytest.mark.parametrize(
    ("last_write_s", "has_input", "holds"),
    [(0, True, 2), (0, False, 5), (3, True, 5)],
    ids=["asks", "computes", "logs"],
)
def test_only_a_job_that_waits_for_answers_has_no_writes_held(last_write_s: int, has_input: bool, holds: int) -> None:
    waits, begun = LogWaits(), []
    for at_s in range(100, 125, 5):
        begun.append(waits.may_begin(at_s, at_s - 0.5 if has_input else 0))
        if begun[-1]:
            waits.note_write(at_s + last_write_s)
            waits.note_release(at_s + 4)
    assert begun == [True] * holds + [False] * (5 - holds)


@pytest.mark.parametrize(("cost_s", "busy", "is_due"), [(0.9, 4, True), (2, 1, False), (4, 0, True), (6, 0, False)])
def test_held_writes_get_a_point_beyond_the_share_if_that_is_cheap(cost_s: float, busy: float, is_due: bool) -> None:
    schedule = PointSchedule(RecoveryTerms(), 0.0, cost_s)
    assert [schedule.is_due_for_log(held_s, busy) for held_s in (9, 10)] == [False, is_due]
