"""What the clients of the verb `checkpoint.list` add to it, since the daemon does not look at the files."""

import os
import time
from collections.abc import Mapping
from typing import Any

from omprotocol.durations import rough_duration

PROBLEM_MAX = 1024
"""The length of a job's `problem`."""


def is_discarded(job: Mapping[str, Any]) -> bool:
    """Whether the job has ended, and has no checkpoint, or this user has removed it.  May block on a file system."""
    is_gone = not job["saved_s"] or (job["uid"] == os.getuid() and not os.path.exists(job["path"]))
    return job["state"] == "interrupted" and is_gone


def last_save(job: Mapping[str, Any]) -> str:
    """The age of the job's last good save, such as "last saved 7 min ago"."""
    return f"last saved {rough_duration(time.time() - job['saved_s'])} ago" if job["saved_s"] else "never saved"


def protection_notice(job: Mapping[str, Any]) -> str:
    """That a running job is not protected, since when and why; empty for any other job."""
    return f"not protected ({last_save(job)}): {job['problem']}" if job["state"] == "running" and job["problem"] else ""
