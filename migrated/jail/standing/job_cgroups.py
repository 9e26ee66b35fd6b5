"""The cgroups of a standing jail.

    openmosix-jail-MID              the host's limits, as for any jail (see cgroup_limits.py)
        helpers                     the spawner and the placeholder ancestors
        job                         all jobs together, under the limits that they have at home
            openmosix-guest-MID     their common freezer; outside these groups if it is in another hierarchy
                1, 2, ...           the freezer of one job

Creating and removing a group costs more than starting a job, so a job's group is used again.

The first job sets the limits, which are those of its user's slice at home.  A job with other limits runs at home.
"""

import contextlib
import itertools
import os
from collections.abc import Iterator

from migrated.linux.cgroup_limits import GuestLimits, JobLimits
from migrated.linux.guest_cgroup import GuestCgroup
from omprotocol.errors import MosixError


class JobCgroups:
    """Creates the groups of the standing jail `mid`.  Raises OSError if this node has no freezer."""

    def __init__(self, mid: str) -> None:
        self._mid = mid
        self.limits = GuestLimits.create(mid)
        try:
            self.freezer = GuestCgroup.create(mid, self.limits.freezer_parent)
        except OSError:
            self.limits.remove(0.0)
            raise
        self._numbers = itertools.count(1)
        self._returned: list[GuestCgroup] = []
        self._abandoned: list[GuestCgroup] = []
        self._enforced: JobLimits | None = None
        self._limiting: list[str] = []

    def admit(self, wanted: JobLimits) -> None:
        """Check that a job with these limits may join the others.  The first job sets the limits of all.

        Raises MosixError, OSError.
        """
        if self._enforced is None:
            self._limiting = self.limits.enforce_on_newcomers(self._mid, wanted)
            self._enforced = wanted.deliberate
        elif wanted.deliberate != self._enforced:
            raise MosixError("no-limits", "its limits differ from those of its user's other jobs here.")

    def take(self) -> GuestCgroup:
        """An empty group for a new job.  Raises OSError."""
        for group in list(self._abandoned):
            if group.remove(0.0):
                self._abandoned.remove(group)
        for group in self._returned:
            if not group.members():
                self._returned.remove(group)
                return group
        path = os.path.join(self.freezer.path, str(next(self._numbers)))
        os.mkdir(path, 0o755)
        return GuestCgroup(path)

    def give_back(self, group: GuestCgroup, *, was_entered: bool) -> None:
        """Take back the thawed group of a killed job.  If that had not entered it yet, it still may."""
        (self._returned if was_entered else self._abandoned).append(group)

    @contextlib.contextmanager
    def entrances(self, group: GuestCgroup) -> Iterator[tuple[int | None, list[int]]]:
        """The descriptors by which a job enters `group` and its limits: a version 2 directory, and `tasks` files.

        Both ways avoid the wait of some 10 ms that moving another process takes.  Raises OSError.
        """
        with contextlib.ExitStack() as opened:

            def descriptor(path: str, flags: int) -> int:
                fd = os.open(path, flags | os.O_CLOEXEC)
                opened.callback(os.close, fd)
                return fd

            version_1 = self._limiting if group.is_version_2 else [*self._limiting, group.path]
            yield (
                descriptor(group.path, os.O_PATH) if group.is_version_2 else None,
                [descriptor(f"{path}/tasks", os.O_WRONLY) for path in version_1],
            )

    def remove(self, timeout_s: float) -> bool:
        """Remove all groups once the jail is gone; False if that takes too long."""
        gone = [self.freezer.remove(timeout_s), self.limits.remove(timeout_s)]
        return all(gone)
