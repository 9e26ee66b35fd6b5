"""What the clients of the verb `checkpoint.list` add to it, since the daemon does not look at the files."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any


def is_discarded(job: Mapping[str, Any]) -> bool:
    """Whether the job has ended, and has no checkpoint, or this user has removed it.  May block on a file system."""
    is_gone = not job["saved_s"] or (job["uid"] == os.getuid() and not os.path.exists(job["path"]))
    return job["state"] == "interrupted" and is_gone
