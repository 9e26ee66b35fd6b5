"""`omdiscd --save-jobs` and `--restart-jobs`: take the jobs of `mosrun --checkpoint` across a reboot.

Root opens no file of a user for that.  It signals the savers, and later runs `mosrun --restart` as each user.
"""

import contextlib
import logging
import os
import signal
import threading
import time
from collections.abc import Callable
from functools import partial

from msgspec.structs import replace

from migrated.checkpoint.saving.hidden_end import hiding_ends, wait_for_hidden_ends
from omdiscd.io.sd_notify import extend_timeout
from omdiscd.lifecycle.job_restarts import restart_all
from omdiscd.migration.checkpoint_jobs import JobList, ListedJob
from omprotocol import control, linux_calls
from omprotocol.errors import EXIT_FAILED, EXIT_OK, MosixError
from omprotocol.paths import Paths
from omprotocol.timeouts import scaled

log = logging.getLogger(__name__)

SAVING_S = scaled(300.0)
_POLL_S, _MARGIN_S, _DAEMON_S = 0.1, scaled(10.0), scaled(60.0)
_LEFT = "The shutdown has saved it. The boot restarts no batch job; mosrun --restart does."


def save_jobs(paths: Paths, patience_s: float) -> int:
    """Have all jobs saved and ended, at once.  Blocks.  Returns the exit status: 1 if one has not been ended."""
    listed = JobList(paths.state_dir)
    if not (jobs := [job for job in listed.read() if job.has_saver()]):
        return EXIT_OK
    log.info("shutdown.saving", extra={"jobs": len(jobs), "at_most_s": round(patience_s)})
    extend_timeout(patience_s + _MARGIN_S)
    deadline = time.monotonic() + patience_s
    with hiding_ends(paths.run_dir):
        threading.Thread(target=_pause_jobs, args=(paths, patience_s + _MARGIN_S), daemon=True).start()
        for job in jobs:
            _tell_saver(job)
        for job in jobs:
            while _is_saving(job, listed) and time.monotonic() < deadline:
                time.sleep(_POLL_S)
    outcomes = [_report(job, listed) for job in jobs]
    return EXIT_OK if all(outcomes) else EXIT_FAILED


def restart_jobs(paths: Paths) -> int:
    """Leave a process behind that restarts each job which is due.  Returns the exit status: 1 after an error.

    A batch job is left to its batch system, which runs it again if it should, and counts its processors.
    """
    listed, taken = JobList(paths.state_dir), []
    if not (jobs := [job for job in listed.read() if job.is_due]):
        return EXIT_OK
    if why := _wait_for_daemon(paths):
        log.error("boot.jobs_still_due", extra={"jobs": len(jobs), "why": why})
    wait_for_hidden_ends(paths.run_dir)
    for job in (listed.find(job.uid, job.path) for job in jobs):
        if job is None or not job.is_due:  # its user has restarted it meanwhile
            continue
        try:
            if job.is_batch_job:
                listed.store(replace(job, is_due=False, problem=_LEFT))
                log.info("boot.batch_job_left", extra=job.log_fields())
            else:
                listed.store(ours := replace(job, restarter_pid=os.getpid()))
                taken.append(ours)
                log.info("boot.restarting", extra=job.log_fields())
        except OSError as error:
            log.error("boot.job_not_restarted", extra=job.log_fields() | {"why": (why := str(error))})
    if taken:
        _start_detached(partial(restart_all, listed, taken))
    return EXIT_FAILED if why else EXIT_OK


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


def _pause_jobs(paths: Paths, timeout_s: float) -> None:
    try:
        control.request("checkpoint.pause", timeout_s=timeout_s, paths=paths)
    except MosixError as error:
        log.warning("shutdown.jobs_not_paused", extra={"why": error.message})


def _tell_saver(job: ListedJob) -> None:
    with contextlib.suppress(ProcessLookupError):
        saver = linux_calls.pidfd_open(job.saver_pid)
        try:
            if job.has_saver():
                linux_calls.pidfd_send_signal(saver, signal.SIGPWR)
        finally:
            os.close(saver)


def _is_saving(job: ListedJob, listed: JobList) -> bool:
    return job.has_saver() and (listed.find(job.uid, job.path) or job).refusals == job.refusals


def _report(job: ListedJob, listed: JobList) -> bool:
    now = listed.find(job.uid, job.path)
    if now is None:  # it has ended by itself
        return True
    if now.is_due:
        log.info("shutdown.job_saved", extra=job.log_fields())
    else:
        why = now.problem if now.refusals != job.refusals else "its saver has not answered"
        log.error("shutdown.job_not_saved", extra=job.log_fields() | {"why": why})
    return now.is_due


def _start_detached(work: Callable[[], None]) -> None:
    if os.fork():
        return
    try:
        os.setsid()
        os.chdir("/")
        null = os.open(os.devnull, os.O_RDWR)
        for fd in range(2 if "JOURNAL_STREAM" in os.environ else 3):  # the reader of a pipe would wait for the jobs
            os.dup2(null, fd)
        work()
    except OSError as error:
        log.error("boot.jobs_still_due", extra={"why": str(error)})
    finally:
        os._exit(EXIT_OK)
