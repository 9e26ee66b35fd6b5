"""Restarts the jobs that are due, and tries again until each runs: its files may appear long after the boot.

A job stays due until `mosrun --restart` takes it off the list.  No attempt uses --force, so a further one
does no harm.  Root opens no file of a user.
"""

import logging
import os
import pwd
import subprocess
import sys
import time

from msgspec.structs import replace

from migrated.linux.systemd_scopes import has_systemd
from omdiscd.lifecycle.locked_accounts import lock_reason
from omdiscd.migration.checkpoint_jobs import JobList, ListedJob
from omprotocol.checkpoint_list import PROBLEM_MAX

log = logging.getLogger(__name__)

_AT_ONCE, _POLL_S = 16, 0.2
_LOOK_S, _LONGEST_PAUSE_S, _ATTEMPTS = 5.0, 300.0, 20
"""The pause doubles from 2 s, so the attempts take about an hour."""
_WAIT_FOR_FILE_S = 30 * 86400
_HEAD_START_S = 60.0
"""The longest wait for the first attempt at the job that a user has saved last.  Several checkpoints can hold the same
file of /tmp, and a restart never replaces it, so the newest version must be put back first."""
_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_WITH_LOG = 'umask 077; exec 0>/dev/null >>"$0.out" 2>&1; "$@"; echo "mosrun: has ended with status $?."'
"""As after nohup, a read of the standard input fails, and is not mistaken for its end."""


def restart_all(listed: JobList, jobs: list[ListedJob]) -> None:
    """Blocks until each job runs, has been given up, or has been changed in the list by somebody else."""
    restarts = [_Restart(listed, job) for job in jobs]
    latest = {one.uid: one for one in sorted(restarts, key=lambda one: one.saved_s)}
    head_start_ends_s = time.monotonic() + _HEAD_START_S
    while restarts := [one for one in restarts if one.is_wanted()]:
        for one in restarts:
            first = latest[one.uid]
            waits = first is not one and first in restarts and not first.next_s and time.monotonic() < head_start_ends_s
            one.advance(may_start=not waits and sum(other.command is not None for other in restarts) < _AT_ONCE)
        time.sleep(min(_LOOK_S, max(_POLL_S, min(one.next_s for one in restarts) - time.monotonic())))


class _Restart:
    """Each attempt first looks for the file, so that a home which stays locked costs no login every few seconds."""

    def __init__(self, listed: JobList, job: ListedJob) -> None:
        self._listed, self._job, self._failures = listed, job, 0
        self._give_up_s = time.monotonic() + _WAIT_FOR_FILE_S
        self._look: subprocess.Popen[bytes] | None = None
        self.command: subprocess.Popen[bytes] | None = None
        self.uid, self.saved_s = job.uid, job.saved_s
        self.next_s = 0.0
        """The time of the next attempt; 0 until the first has failed."""

    def is_wanted(self) -> bool:
        return self._job.is_due and self._listed.find(self._job.uid, self._job.path) == self._job

    def advance(self, *, may_start: bool) -> None:
        try:
            if self.command is not None:
                if self.command.poll() is not None:
                    self._fail(f"{self._job.path}.out says why")
            elif self._look is None:
                self._look = _look_for_file(self._job) if time.monotonic() >= self.next_s else None
            elif self._look.poll():
                self._wait_for_file()
            elif self._look.returncode == 0 and may_start:
                if why := lock_reason(self.uid):
                    self._tell(f"It was not restarted: {why}.", is_due=False)
                else:
                    self.command = _start_detached(_restart_command(self._job))
        except (OSError, KeyError, subprocess.TimeoutExpired) as error:  # a directory service may not know the user yet
            self._fail(str(error))

    def _wait_for_file(self) -> None:
        self._look, self.next_s = None, time.monotonic() + _LOOK_S
        if self.next_s > self._give_up_s:
            self._tell("It was not restarted: its file has not appeared.", is_due=False)
        else:
            self._tell("Its file cannot be read yet. It is restarted when the file appears.", is_due=True)

    def _fail(self, why: str) -> None:
        self._look = self.command = None
        self._failures += 1
        self.next_s = time.monotonic() + min(2.0**self._failures, _LONGEST_PAUSE_S)
        is_due = self._failures < _ATTEMPTS
        self._tell(f"Its restart has failed{', and is tried again' if is_due else ''}: {why}.", is_due=is_due)

    def _tell(self, problem: str, *, is_due: bool) -> None:
        job = replace(self._job, problem=problem[:PROBLEM_MAX], is_due=is_due)
        if job != self._job and self.is_wanted():
            log.warning("boot.job_not_restarted", extra=job.log_fields() | {"why": problem})
            self._listed.store(job)
            self._job = job


def _look_for_file(job: ListedJob) -> subprocess.Popen[bytes]:
    user, null = pwd.getpwuid(job.uid), subprocess.DEVNULL
    groups, command = os.getgrouplist(user.pw_name, user.pw_gid), ["test", "-r", job.path]
    return subprocess.Popen(
        command, stderr=null, env={"PATH": _PATH}, user=job.uid, group=user.pw_gid, extra_groups=groups
    )


def _restart_command(job: ListedJob) -> list[str]:
    """Raises KeyError if the account is gone."""
    scope = ["systemd-run", "--scope", "--quiet", "--collect", f"--slice=user-{job.uid}.slice"]
    scope += ["--description=openMosix: a restarted job", "--property=Before=openmosix-checkpoints.service"]
    as_user = ["runuser", "-u", pwd.getpwuid(job.uid).pw_name, "--", "sh", "-c", _WITH_LOG, job.path]
    mosrun = [sys.executable, "-I", "-m", "moscmd.mosrun", "--restart", job.path, "--every", str(job.every_s)]
    return [*(scope if has_systemd() else ()), *as_user, *mosrun]


def _start_detached(command: list[str]) -> subprocess.Popen[bytes]:
    environment = {name: value for name, value in os.environ.items() if name.startswith("OPENMOSIX_")}
    return subprocess.Popen(command, env=environment | {"PATH": _PATH, "LANG": "C.UTF-8"}, start_new_session=True)
