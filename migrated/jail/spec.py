"""The specification of a jail: the identity of the process at home, and the source of its files.

Plain data that the home node sends as JSON.  The IDs are home's.  Policy (what may be mounted, and where) always comes
from the node that builds the jail, never from home.
"""

import re
from typing import Literal

import msgspec

from migrated.linux.cgroup_limits import JobLimits

MID_PATTERN = re.compile(r"[0-9a-f]{8,64}")


class JailSpec(msgspec.Struct, kw_only=True):
    """Describes a jail for one process tree.  All IDs are those at home.

    `root` selects the root file system:
      "mfs"    the home node's files, through FUSE
      "bind"   this node's root, with the same isolation as "mfs" (for tests)
    """

    mid: str  # the migration ID, in lower-case hex
    pid: int
    ppid: int
    pgid: int
    sid: int
    work_dir: str  # this guest's directory on the host, on a tmpfs; created if missing
    images_dir: str  # CRIU's images, on a tmpfs
    uid: int = 0
    gid: int = 0
    groups: list[int] = []
    start_ticks: dict[int, int] = {}  # of the processes that home has, by PID
    hostname: str = ""
    domainname: str = ""
    root: Literal["mfs", "bind"] = "mfs"
    mfs: str | None = None  # the mount point of /mfs, if the host serves it in the jail
    mfs_at_home: str = ""  # home's mount point of /mfs, if it has one
    ctty: bool = False  # whether the terminal becomes the session's controlling terminal
    lacks_terminal: bool = False  # whether it has a controlling terminal at home that is not relayed
    tty_index: int | None = None  # if set, the jail creates /dev/pts/<tty_index> instead of being passed a terminal
    foreground: bool = False  # whether the process's group is the terminal's foreground group
    personality: int = 0
    foreground_pgid: int = 0  # the terminal's foreground group, if the process leads the session
    children_from: int = 0  # start of a range of PIDs unused at home, for children forked here; 0: any PID
    children_until: int = 0  # end of that range, exclusive
    freezer_dir: str | None = None  # the cgroup for the process tree; None: create one
    max_read_bytes: int = 1 << 20
    clocks_ahead_ns: tuple[int, int] = (0, 0)  # how far home's CLOCK_MONOTONIC and CLOCK_BOOTTIME are ahead
    limits: JobLimits = JobLimits()
    has_private_uid: bool = False  # whether the jail is in a user namespace: see linux/private_uid.py
    has_ipv6: bool = True  # whether home's kernel has IPv6

    @property
    def leads_terminal(self) -> bool:
        """Whether the guest leads the session of its terminal."""
        return self.ctty and self.sid == self.pid

    def check(self) -> None:
        """Raise ValueError if an ID is invalid."""
        if not MID_PATTERN.fullmatch(self.mid):
            raise ValueError("the id of the migration is not hexadecimal")
        if self.pid < 2 or min(self.ppid, self.pgid, self.sid, self.uid, self.gid) < 0:
            raise ValueError("a process id of the guest is out of range")
        if self.tty_index is not None and self.tty_index < 0:
            raise ValueError("the number of its terminal is out of range")
