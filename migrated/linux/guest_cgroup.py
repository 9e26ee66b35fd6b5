"""The freezer cgroup of a guest and its descendants, which stops them all without a signal that they could notice.

It uses version 2 where that is mounted, and otherwise the freezer of version 1.  The group lies below the jail's limits
(version 2) or below the supervisor's own cgroup.  Only the guest's processes are put into it: CRIU and the jail's own
processes must keep running while it is frozen.
"""

import contextlib
import os
import signal
import time

from migrated.linux.cgroup_limits import PREFIX as _JAIL_PREFIX
from migrated.linux.cgroups import find_groups, groups_of, remove_group, subgroups
from migrated.linux.procfs import cgroup_paths
from omprotocol.errors import EXIT_TIMEOUT, MosixError

_PREFIX = "openmosix-guest-"
_POLL_S = 0.001


class GuestCgroup:
    """The freezer cgroup of one guest.  Made by `create`."""

    def __init__(self, path: str) -> None:
        self.path = path
        self.is_version_2 = os.path.exists(os.path.join(path, "cgroup.freeze"))

    @classmethod
    def create(cls, mid: str, below: str | None = None) -> GuestCgroup:
        """Create the cgroup of the guest `mid`, inside the group `below` if one is given.

        Raises OSError if this node has no writable freezer.
        """
        for parent in [below] if below else _parents():
            path = os.path.join(parent, _PREFIX + mid)
            try:
                os.mkdir(path, 0o755)
            except FileExistsError:
                pass
            except OSError:
                continue
            return cls(path)
        raise OSError("no cgroup on this node can freeze processes")

    def freeze(self, timeout_s: float) -> None:
        """Freeze all processes and wait until they are frozen.  On timeout, thaws them and raises MosixError."""
        self.hold()
        end_s = time.monotonic() + timeout_s
        while not self.is_frozen:
            if time.monotonic() > end_s:
                self.thaw()
                raise MosixError("timeout", f"The guest in {self.path} could not be stopped.", EXIT_TIMEOUT)
            time.sleep(_POLL_S)

    def hold(self) -> None:
        """Start freezing and return at once.  A process in an uninterruptible wait freezes when that wait ends."""
        self._write("1" if self.is_version_2 else "FROZEN")

    def thaw(self) -> None:
        """Let the processes run again."""
        self._write("0" if self.is_version_2 else "THAWED")

    def kill(self) -> None:
        """Kill all processes.  A frozen one executes nothing more before it dies."""
        for pid in self.members():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        with contextlib.suppress(OSError):  # the group is gone already
            self.thaw()  # in version 1 a frozen process cannot die

    def kill_all(self) -> None:
        """Like `kill`, for this group and those below it, which are the jobs of a standing jail."""
        for group in self.with_subgroups():
            group.kill()

    def with_subgroups(self) -> list[GuestCgroup]:
        """This group and those below it, children before their parents."""
        return [GuestCgroup(path) for path in subgroups(self.path)]

    def members(self) -> list[int]:
        """The PIDs in the group, in this host's PID namespace."""
        try:
            with open(f"{self.path}/cgroup.procs", "rb", buffering=0) as file:
                return [int(word) for word in file.read().split()]
        except OSError:
            return []

    def remove(self, timeout_s: float) -> bool:
        """Remove the directory once its last process is gone; False if that takes too long."""
        return remove_group(self.path, timeout_s)

    @property
    def is_frozen(self) -> bool:
        """Whether all processes in the group are frozen."""
        name, frozen_text = ("cgroup.events", "frozen 1") if self.is_version_2 else ("freezer.state", "FROZEN")
        with open(os.path.join(self.path, name), encoding="ascii") as file:
            return frozen_text in file.read()

    def _write(self, state: str) -> None:
        name = "cgroup.freeze" if self.is_version_2 else "freezer.state"
        with open(os.path.join(self.path, name), "w", encoding="ascii") as file:
            file.write(state)


def end(mid: str, timeout_s: float) -> bool:
    """Kill a guest whose supervisor has died, and remove its cgroups.  Thaws it, or it could not die.  Blocks."""
    paths = find_groups(_PREFIX + mid, _JAIL_PREFIX + mid)
    for path in paths:
        if os.path.basename(path).startswith(_PREFIX):
            GuestCgroup(path).kill_all()
    gone = [remove_group(path, timeout_s) for path in paths]
    return all(gone)


def is_member(pid: int, mid: str) -> bool:
    """Whether the process belongs to the guest `mid`.  False if it has ended."""
    try:
        return any(os.path.basename(path) == _PREFIX + mid for path in cgroup_paths(pid).values())
    except FileNotFoundError, ProcessLookupError:
        return False


def is_guest(pid: int) -> bool:
    """Like `is_member`, for any guest."""
    try:
        return any(os.path.basename(path).startswith(_PREFIX) for path in cgroup_paths(pid).values())
    except FileNotFoundError, ProcessLookupError:
        return False


def _parents() -> list[str]:
    return [group.path for group in groups_of() if group.version == 2 or "freezer" in group.controllers]
