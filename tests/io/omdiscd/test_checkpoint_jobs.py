"""The node's list of the jobs of `mosrun --checkpoint`."""

import shutil

from msgspec.structs import replace

from migrated.checkpoint.file.reader import read_checkpoint
from migrated.checkpoint.file.records import JobFate
from omdiscd.lifecycle import reboot
from omdiscd.migration.checkpoint_jobs import JobList
from omprotocol.paths import Paths
from tests.support.paths import TESTS


def test_the_stored_list_of_an_earlier_boot_opens():
    listed = JobList(TESTS / "samples/checkpoints/state")
    (job,) = listed.read()
    assert (job.uid, job.path, job.every_s, job.standing()) == (1000, "/home/om/job.ckpt", 3600, "saved")
    assert listed.find(1000, "/home/om/job.ckpt") == job


def test_what_a_shutdown_of_e5507c1e_has_stored_opens():
    stored = TESTS / "samples/checkpoints/e5507c1e"
    (job,) = JobList(stored).read()
    with (stored / "job.ckpt").open("rb") as file:
        checkpoint = read_checkpoint(file)
    assert (job.path, job.every_s, job.standing()) == ("/home/user/old/job.ckpt", 600, "saved")
    assert (checkpoint.job.pid, checkpoint.fate, checkpoint.surroundings.temporary) == (job.pid, JobFate.ENDED, [])


def test_the_boot_leaves_a_job_that_was_restarted_while_it_waited_for_the_daemon(tmp_path, monkeypatch):
    shutil.copytree(TESTS / "samples/checkpoints/state", tmp_path, dirs_exist_ok=True)
    listed, started = JobList(tmp_path), []
    (job,) = listed.read()
    restarted = replace(job, is_due=False, saver_pid=job.saver_pid + 1)
    monkeypatch.setattr(reboot, "_wait_for_daemon", lambda _paths: listed.store(restarted) or "")
    monkeypatch.setattr(reboot, "_start_detached", started.append)
    assert reboot.restart_jobs(Paths(run_dir=tmp_path, state_dir=tmp_path)) == 0
    assert (listed.read(), started) == ([restarted], [])
