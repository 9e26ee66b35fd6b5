"""What a restart does to temporary files, shown with a checkpoint of 0404d459.

Its job has written `own` in a TMPDIR below its working directory, and /tmp/parts.  /tmp/work is other work of its user.
"""

import contextlib
import os
import shutil
import socket
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from migrated.checkpoint.file.reader import CheckpointFile, read_checkpoint
from migrated.checkpoint.file.records import JobFate
from migrated.checkpoint.restarting import reboot_losses
from migrated.checkpoint.restarting.aside_folder import AsideFolder
from migrated.checkpoint.restarting.assessment import RestartAssessment, assess
from migrated.linux.cpuid import this_processor
from migrated.probe.status import boot_id
from tests.support.paths import TESTS

STORED = {"own": "own\n", "rows": "rows\n", "latest": "rows\n", "bad.csv": "999\n", "report.txt": "draft\n"}


@pytest.fixture
def checkpoint(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> Iterator[CheckpointFile]:
    """The sample, as if it had been saved below `tmp_path` in this boot.  Its files are there."""
    monkeypatch.setattr(reboot_losses, "LISTS_PLACE", str(tmp_path_factory.mktemp("lists")))
    monkeypatch.setattr(reboot_losses, "EMPTIED_PLACES", [f"{tmp_path}/tmp"])
    with (TESTS / "samples/checkpoints/0404d459/job.ckpt").open("rb") as source:
        sample = read_checkpoint(source)
        job, around = sample.job, sample.surroundings
        job.gid, job.processor, job.boot_id = os.getgid(), this_processor(), "earlier"
        job.states[0].cwd, sample.files = f"{tmp_path}{job.states[0].cwd}", []
        around.saver = replace(around.saver, tmpdir=f"{tmp_path}{around.saver.tmpdir}")
        around.temporary = [replace(one, path=f"{tmp_path}{one.path}") for one in around.temporary]
        os.makedirs(job.states[0].cwd)
        restart(sample, tmp_path)
        job.boot_id, job.host, job.time_ns = boot_id(), socket.gethostname(), time.time_ns()
        yield sample


def restart(
    checkpoint: CheckpointFile, top: Path, *, is_refused: bool = False, leaves_missing: bool = False
) -> RestartAssessment:
    found = assess(checkpoint, leaves_missing=leaves_missing)
    assert not found.obstacles
    with contextlib.ExitStack() as undo:
        found.temporary.carry_out(AsideFolder(checkpoint.job, [str(top / "aside")]), undo)
        if not is_refused:
            found.temporary.finish()
            undo.pop_all()
    return found


def reboot(checkpoint: CheckpointFile, top: Path) -> None:
    """Empty /tmp, and wait until the coarse clock of files has passed the save."""
    shutil.rmtree(top / "tmp")
    (top / "tmp").mkdir()
    checkpoint.job.boot_id = "earlier"
    while (top / "tmp").stat().st_mtime_ns <= checkpoint.job.time_ns:
        (top / "tmp").touch()


def contents(top: Path) -> dict[str, str]:
    return {path.name: path.read_text() for path in top.rglob("*") if path.is_file()}


def versions(top: Path) -> dict[Path, tuple[int, int]]:
    return {path: (path.lstat().st_ino, path.lstat().st_ctime_ns) for path in top.rglob("*")}


def test_unchanged_files_are_not_touched(checkpoint: CheckpointFile, tmp_path: Path) -> None:
    rows = tmp_path / "tmp/parts/rows"
    os.utime(rows, (0, int(rows.stat().st_mtime)))  # as tar copies it
    before = versions(tmp_path)
    found = restart(checkpoint, tmp_path)
    assert (found.doubts, found.differences, versions(tmp_path)) == ([], [], before)


def test_a_reboot_is_undone_with_links_modes_and_times(checkpoint: CheckpointFile, tmp_path: Path) -> None:
    shutil.rmtree(tmp_path / "tmp")
    checkpoint.job.boot_id = "earlier"
    found = restart(checkpoint, tmp_path)
    assert (found.doubts, found.questions, contents(tmp_path)) == ([], [], STORED)
    assert "not known whether it needs further files" in found.differences[0]
    for entry in checkpoint.surroundings.temporary:
        assert (os.lstat(entry.path).st_mode, os.lstat(entry.path).st_mtime_ns) == (entry.mode, entry.mtime_ns)


@pytest.mark.parametrize("fate", [JobFate.ENDED, JobFate.RAN_ON])
def test_other_work_is_left_alone_and_named(checkpoint: CheckpointFile, tmp_path: Path, fate: JobFate) -> None:
    work, checkpoint.fate = tmp_path / "tmp/work", fate
    (work / "bad.csv").unlink()
    (work / "report.txt").write_text("the only copy")
    os.utime(work / "report.txt", (1, 1))
    before = versions(tmp_path)
    found = restart(checkpoint, tmp_path, leaves_missing=True)
    assert (bool(found.doubts), versions(tmp_path)) == (fate is JobFate.RAN_ON, before)
    assert found.questions[0].endswith(f": {work}/bad.csv")
    assert found.differences[0].endswith(f": {work}/report.txt")


def test_without_a_reboot_only_its_own_files_are_put_back(checkpoint: CheckpointFile, tmp_path: Path) -> None:
    shutil.rmtree(tmp_path / "tmp")
    shutil.rmtree(checkpoint.surroundings.saver.tmpdir)
    (question,) = restart(checkpoint, tmp_path, leaves_missing=True).questions
    assert question.endswith(f"{tmp_path}/tmp/parts, {tmp_path}/tmp/work")
    assert contents(tmp_path) == {"own": "own\n"}


def test_a_gap_in_a_folder_that_has_outlasted_the_reboot_is_a_question(
    checkpoint: CheckpointFile, tmp_path: Path
) -> None:
    (tmp_path / "tmp/work/bad.csv").unlink()
    checkpoint.job.boot_id = "earlier"
    assert assess(checkpoint).temporary.unexplained == [f"{tmp_path}/tmp/work/bad.csv"]


def test_a_gap_in_a_folder_that_was_made_after_the_reboot_is_none(checkpoint: CheckpointFile, tmp_path: Path) -> None:
    reboot(checkpoint, tmp_path)
    (tmp_path / "tmp/work").mkdir()
    assert (restart(checkpoint, tmp_path).questions, contents(tmp_path)) == ([], STORED)


def test_what_was_removed_after_another_restart_is_a_question(checkpoint: CheckpointFile, tmp_path: Path) -> None:
    reboot(checkpoint, tmp_path)
    assert not restart(checkpoint, tmp_path).questions
    shutil.rmtree(tmp_path / "tmp/parts")
    (tmp_path / "tmp/work/bad.csv").unlink()
    assert assess(checkpoint).temporary.unexplained == [f"{tmp_path}/tmp/parts", f"{tmp_path}/tmp/work/bad.csv"]


@pytest.mark.parametrize(
    ("saved_apart_s", "restarted_apart_s", "is_question"), [(1, 0, False), (0, 0, True), (700, 0, True), (1, 700, True)]
)
def test_what_a_job_of_the_same_shutdown_has_just_removed_stays_missing(
    checkpoint: CheckpointFile, tmp_path: Path, saved_apart_s: int, restarted_apart_s: int, is_question: bool
) -> None:
    reboot(checkpoint, tmp_path)
    checkpoint.fate, checkpoint.job.time_ns = JobFate.ENDED, checkpoint.job.time_ns - 3600 * 10**9
    for earlier in Path(reboot_losses.LISTS_PLACE).iterdir():
        earlier.unlink()
    restart(checkpoint, tmp_path)
    (listed,) = Path(reboot_losses.LISTS_PLACE).iterdir()
    os.utime(listed, (0, time.time() - restarted_apart_s))
    shutil.rmtree(parts := tmp_path / "tmp/parts")
    checkpoint.job.time_ns += saved_apart_s * 10**9
    found = assess(checkpoint).temporary
    assert (found.unexplained, str(parts) in found.wanted) == ([str(parts)] * is_question, is_question)


@pytest.mark.parametrize("is_newer", [False, True])
def test_a_file_that_an_ended_job_did_not_store_is_a_question_unless_it_is_newer(
    checkpoint: CheckpointFile, tmp_path: Path, is_newer: bool
) -> None:
    reboot(checkpoint, tmp_path)
    checkpoint.fate = JobFate.ENDED
    restart(checkpoint, tmp_path)
    entries = checkpoint.surroundings.temporary
    stored = next(entry for entry in entries if entry.path.endswith("/bad.csv"))
    entries.append(replace(stored, path=f"{tmp_path}/tmp/work/more", mtime_ns=checkpoint.job.time_ns + is_newer))
    assert assess(checkpoint).temporary.unexplained == ([] if is_newer else [entries[-1].path])


def test_after_a_reboot_nothing_is_replaced_or_put_behind_a_link(checkpoint: CheckpointFile, tmp_path: Path) -> None:
    os.utime(tmp_path / "tmp/parts/rows", (1, 1))
    shutil.rmtree(tmp_path / "tmp/work")
    (tmp_path / "tmp/work").symlink_to(tmp_path / "home")
    before, checkpoint.job.boot_id = versions(tmp_path), "earlier"
    (doubt,) = restart(checkpoint, tmp_path).doubts
    assert (f"{tmp_path}/tmp/parts/rows" in doubt, versions(tmp_path)) == (True, before)


def test_what_it_wrote_later_in_its_tmpdir_is_kept_elsewhere(checkpoint: CheckpointFile, tmp_path: Path) -> None:
    tmpdir, checkpoint.fate = Path(checkpoint.surroundings.saver.tmpdir), JobFate.RAN_ON
    (tmpdir / "own").write_text("later")
    (tmpdir / "folder").mkdir()
    (tmpdir / "folder/new").write_text("new")
    restart(checkpoint, tmp_path, is_refused=True)
    assert (contents(tmpdir), os.listdir(tmp_path / "aside")) == ({"own": "later", "new": "new"}, [])
    restart(checkpoint, tmp_path)
    assert contents(tmp_path / "home") == {"own": "own\n"}
    assert contents(tmp_path / "aside") == {"own.after-checkpoint-1": "later", "new": "new"}
