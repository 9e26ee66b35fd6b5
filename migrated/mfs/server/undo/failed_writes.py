"""Tells the shim that a write has failed at home although the job has been told of its success.

That is a write-behind write, or a page of a mapping.  The job has gone on from a result that it would not have got at
home, and may never make a call that could report the error.  So it is given up, and recovered if it can be.  Its
messages wait for its writes, so the shim finds the failure here before any message that was sent after the write.
"""

import mmap
from collections.abc import Callable

from migrated.mfs.protocol.job_slots import JOB_SLOTS
from migrated.mfs.server.undo.fence import UNKNOWN_JOB


class FailedWrites:
    """The jobs with failed writes, in shared memory.  Create it before forking the server, its only writer."""

    def __init__(self) -> None:
        words = memoryview(mmap.mmap(-1, 8 * (JOB_SLOTS + 2))).cast("q")
        self._jobs, self._error, self._unknown = words[:JOB_SLOTS], words[-2:-1], words[-1:]

    def add(self, job: int, error: int) -> None:
        """In the server: a write of this job has failed with the errno `error`."""
        self._error[0] = error
        if job == UNKNOWN_JOB:
            self._unknown[0] += 1
        else:
            self._jobs[job % JOB_SLOTS] = max(job, self._jobs[job % JOB_SLOTS])

    def of(self, job: int) -> Callable[[], int]:
        """In the shim, before the job runs: a function that returns 0, or the last errno once the job has lost a write.

        A write of no known job counts for all that run.
        """
        before = self._unknown[0]
        return lambda: self._error[0] if self._jobs[job % JOB_SLOTS] == job or self._unknown[0] != before else 0
