"""Making a restored session leader take its controlling terminal, which CRIU cannot do."""

import os
import termios

from migrated.core.x86 import Call
from migrated.ptrace.tracee import Tracee
from migrated.ptrace.tty_ioctls import set_foreground


def take_terminal(leader: Tracee, slave: int, group: int) -> None:
    """Make the terminal behind our descriptor `slave` the controlling terminal of a stopped session leader.

    `group`: the foreground process group, by its ID in the jail; 0 for the leader's.  Does nothing if the leader has no
    descriptor for the terminal.  Raises MosixError, OSError, TimeoutError.
    """
    number = _descriptor_of(leader.tid, slave)
    if number is not None:
        leader.prepare()
        leader.call(Call.IOCTL, number, termios.TIOCSCTTY, 0)
        if group:
            set_foreground(leader, number, group)
        leader.put_back()


def _descriptor_of(pid: int, slave: int) -> int | None:
    """The descriptor of `pid` for the same terminal, one that reads if there is one."""
    ours = os.fstat(slave)
    found = []
    for name in os.listdir(f"/proc/{pid}/fd"):
        status = os.stat(f"/proc/{pid}/fd/{name}")
        if (status.st_rdev, status.st_dev, status.st_ino) == (ours.st_rdev, ours.st_dev, ours.st_ino):
            reads = os.stat(f"/proc/{pid}/fd/{name}", follow_symlinks=False).st_mode & 0o400
            found.append((not reads, int(name)))
    return min(found)[1] if found else None
