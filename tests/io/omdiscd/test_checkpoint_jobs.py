"""The node's list of the jobs of `mosrun --checkpoint`."""

import contextlib
import shutil
import subprocess

import pytest
from msgspec.structs import replace

from migrated.checkpoint.file.reader import read_checkpoint
from migrated.checkpoint.file.records import JobFate
from omdiscd.lifecycle import job_restarts, reboot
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


@pytest.mark.root
def test_a_boot_first_restarts_the_job_that_was_saved_last(tmp_path, monkeypatch):
    def command(job):
        script = 'echo begin $1 >>$0/log; sleep 0.3; echo end $1 >>$0/log; rm $(grep -l "$2" $0/checkpoints/*)'
        return ["sh", "-c", script, str(tmp_path), job.command, job.path]

    (sample,) = JobList(TESTS / "samples/checkpoints/e5507c1e").read()
    listed = JobList(tmp_path)
    for saved_s, name in enumerate("ab"):
        (tmp_path / name).touch()
        listed.store(replace(sample, uid=0, command=name, path=str(tmp_path / name), saved_s=saved_s))
    monkeypatch.setattr(job_restarts, "_restart_command", command)
    with contextlib.ExitStack() as children:
        monkeypatch.setattr(
            job_restarts, "_start_detached", lambda argv: children.enter_context(subprocess.Popen(argv))
        )
        job_restarts.restart_all(listed, listed.read())
    assert (tmp_path / "log").read_text().splitlines() == ["begin b", "end b", "begin a", "end a"]


@pytest.mark.root
@pytest.mark.parametrize(
    ("password", "last_day", "problem"),
    [("!$y$j9T$a$b", "", "password is locked"), ("$y$j9T$a$b", "1", "account has expired"), ("!", "99999", "")],
)
def test_a_boot_restarts_no_job_of_a_locked_account(tmp_path, monkeypatch, password, last_day, problem):
    (getent := tmp_path / "getent").write_text(f"#!/bin/sh\necho 'root:{password}:19000:0:99999:7::{last_day}:'")
    getent.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    (sample,), listed = JobList(TESTS / "samples/checkpoints/e5507c1e").read(), JobList(tmp_path)
    listed.store(replace(sample, uid=0, path=str(getent)))
    monkeypatch.setattr(job_restarts, "_restart_command", lambda _: ["rm", *tmp_path.glob("checkpoints/*")])
    with contextlib.ExitStack() as children:
        monkeypatch.setattr(
            job_restarts, "_start_detached", lambda argv: children.enter_context(subprocess.Popen(argv))
        )
        job_restarts.restart_all(listed, listed.read())
    expected = [(False, f"It was not restarted: its user's {problem}.")] if problem else []
    assert [(job.is_due, job.problem) for job in listed.read()] == expected
