"""The terminal of a placed job.

Jobs that share a terminal at home have a session each on the host, and a terminal can control only one session.  Each
job therefore gets a devpts instance of its own, in which its terminal has the number that it has at home.
"""

import contextlib
import os

from migrated.jail.devpts import make_terminal
from migrated.jail.rootfs import DEVPTS_OPTIONS
from migrated.linux import fs_syscalls


class JobTerminal:
    """/dev/pts/<index>, owned by `uid`, in a devpts that is not mounted yet.  For one job.  Raises OSError.

    `master` and `slave` belong to the caller.  `path` is the slave's name in the job's mount namespace.
    """

    def __init__(self, index: int, uid: int) -> None:
        self.devpts_fd = fs_syscalls.detached_mount("devpts", DEVPTS_OPTIONS)
        with contextlib.ExitStack() as on_failure:
            on_failure.callback(self.close)
            self.master, self.slave = make_terminal(index, uid, f"/proc/self/fd/{self.devpts_fd}")
            on_failure.pop_all()
        self.path = b"/dev/pts/" + os.path.basename(os.readlink(b"/proc/self/fd/%d" % self.slave))

    def close(self) -> None:
        """Close the descriptor of the devpts, once the job is started.  Idempotent."""
        if self.devpts_fd >= 0:
            os.close(self.devpts_fd)
            self.devpts_fd = -1
