"""Reads the environment of a job's process, as the user who saves the job."""

import os

from migrated.linux.procfs import read_proc


def readable_environment(pid: int) -> list[str]:
    """Its NAME=VALUE entries.  Raises OSError.

    The list is empty if the process has a desktop's ambient CAP_WAKE_ALARM and this command has not, as in a save over
    ssh.  The kernel then hides the environment.
    """
    try:
        return os.fsdecode(read_proc(pid, "environ")).split("\0")
    except PermissionError:
        return []
