"""`omdiscd --save-jobs` and `--restart-jobs`: take the jobs of `mosrun --checkpoint` across a reboot.

Root opens no file of a user for that.  It signals the savers, and later runs `mosrun --restart` as each user.
"""

from __future__ import annotations

import contextlib
import logging
import os
import pwd
import signal
import subprocess
import sys
import time

from msgspec.structs import replace

from migrated.checkpoint.saving.hidden_end import hiding_ends, wait_for_hidden_ends
from migrated.linux.systemd_scopes import has_systemd
from omdiscd.io.sd_notify import extend_timeout
from omdiscd.migration.checkpoint_jobs import JobList, ListedJob
from omprotocol import control
from omprotocol.errors import EXIT_FAILED, EXIT_OK, MosixError
from omprotocol.paths import Paths
from omprotocol.timeouts import scaled

log = logging.getLogger(__name__)

SAVING_S = scaled(300.0)
_POLL_S, _MARGIN_S, _DAEMON_S = 0.1, scaled(10.0), scaled(60.0)
_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_LEFT = "The shutdown has saved it. The boot restarts no batch job; mosrun --restart does."
_WITH_LOG = 'umask 077; exec 0>/dev/null >>"$0.out" 2>&1; "$@"; echo "mosrun: has ended with status $?."'
"""As after nohup, a read of the standard input fails, and is not mistaken for its end."""


def save_jobs(paths: Paths, patience_s: float) -> int:
    """Have all jobs saved and ended, at once.  Blocks.  Returns the exit status: 1 if one has not been ended."""
    listed = JobList(paths.state_dir)
    if not (jobs := [job for job in listed.read() if job.has_saver()]):
        return EXIT_OK
    log.info("shutdown.saving", extra={"jobs": len(jobs), "at_most_s": round(patience_s)})
    extend_timeout(patience_s + _MARGIN_S)
    deadline = time.monotonic() + patience_s
    with hiding_ends(paths.run_dir):
        for job in jobs:
            _tell_saver(job)
        for job in jobs:
            while _is_saving(job, listed) and time.monotonic() < deadline:
                time.sleep(_POLL_S)
    outcomes = [_report(job, listed) for job in jobs]
    return EXIT_OK if all(outcomes) else EXIT_FAILED


def restart_jobs(paths: Paths) -> int:
    """Begin one restart of each job that `save_jobs` has ended.  Returns the exit status: 1 if one was not begun.

    A batch job is left to its batch system, which runs it again if it should, and counts its processors.
    """
    listed, status = JobList(paths.state_dir), EXIT_OK
    if not (jobs := [job for job in listed.read() if job.is_due]):
        return EXIT_OK
    if why := _wait_for_daemon(paths):
        log.error("boot.jobs_still_due", extra={"jobs": len(jobs), "why": why})
        return EXIT_FAILED
    wait_for_hidden_ends(paths.run_dir)
    for job in jobs:
        if listed.find(job.uid, job.path) != job:  # its user has restarted it meanwhile
            continue
        try:
            if job.is_batch_job:
                listed.store(replace(job, is_due=False, problem=_LEFT))
                log.info("boot.batch_job_left", extra=_facts(job))
                continue
            command = _restart_command(job)
            listed.store(replace(job, is_due=False, problem=f"{job.path}.out tells of its restart at the boot."))
            _start_detached(command)
            log.info("boot.restarting", extra=_facts(job))
        except (OSError, KeyError) as error:
            log.error("boot.job_not_restarted", extra=_facts(job) | {"why": str(error)})
            status = EXIT_FAILED
    return status


def _wait_for_daemon(paths: Paths) -> str:
    """Its first start may have failed for want of an address.  Returns why it does not answer, or ""."""
    deadline = time.monotonic() + _DAEMON_S
    while True:
        try:
            control.request("checkpoint.list", paths=paths)
        except MosixError as error:
            if time.monotonic() > deadline:
                return error.message
            time.sleep(_POLL_S)
        else:
            return ""


def _tell_saver(job: ListedJob) -> None:
    with contextlib.suppress(ProcessLookupError):
        saver = os.pidfd_open(job.saver_pid)
        try:
            if job.has_saver():
                signal.pidfd_send_signal(saver, signal.SIGPWR)
        finally:
            os.close(saver)


def _is_saving(job: ListedJob, listed: JobList) -> bool:
    return job.has_saver() and (listed.find(job.uid, job.path) or job).refusals == job.refusals


def _report(job: ListedJob, listed: JobList) -> bool:
    now = listed.find(job.uid, job.path)
    if now is None:  # it has ended by itself
        return True
    if now.is_due:
        log.info("shutdown.job_saved", extra=_facts(job))
    else:
        why = now.problem if now.refusals != job.refusals else "its saver has not answered"
        log.error("shutdown.job_not_saved", extra=_facts(job) | {"why": why})
    return now.is_due


def _restart_command(job: ListedJob) -> list[str]:
    """Raises KeyError if the account is gone."""
    scope = ["systemd-run", "--scope", "--quiet", "--collect", f"--slice=user-{job.uid}.slice"]
    scope += ["--description=openMosix: a restarted job", "--property=Before=openmosix-checkpoints.service"]
    as_user = ["runuser", "-u", pwd.getpwuid(job.uid).pw_name, "--", "sh", "-c", _WITH_LOG, job.path]
    mosrun = [sys.executable, "-I", "-m", "moscmd.mosrun", "--restart", job.path, "--every", str(job.every_s)]
    return [*(scope if has_systemd() else ()), *as_user, *mosrun]


def _start_detached(command: list[str]) -> None:
    environment = {name: value for name, value in os.environ.items() if name.startswith("OPENMOSIX_")}
    environment |= {"PATH": _PATH, "LANG": "C.UTF-8"}
    null = subprocess.DEVNULL
    errors = None if "JOURNAL_STREAM" in os.environ else null  # the reader of a pipe would wait for the job's end
    subprocess.Popen(command, stdin=null, stdout=null, stderr=errors, cwd="/", env=environment, start_new_session=True)


def _facts(job: ListedJob) -> dict[str, object]:
    return {"pid": job.pid, "uid": job.uid, "path": job.path}
