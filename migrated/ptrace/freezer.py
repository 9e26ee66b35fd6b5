"""Freeze a process or a process tree in a temporary cgroup, without its parent noticing.

Uses the cgroup v2 freezer and falls back to the v1 freezer hierarchy. The cgroup `om.<label>` is created below the
process's current one, because only there does the process keep its limits and its systemd unit. A Freezer can be
stored as JSON, so that another process can thaw and release it after a crash.

systemd has not delegated that place to openMosix, but every alternative would harm the job:

* Freezing the job's own cgroup would also stop its shell and the rest of the login session.
* systemd removes a scope whose last process has left, so the job could not return from a delegated cgroup elsewhere.
* SIGSTOP is visible to the job's parent.
* A process that is stopped only by ptrace resumes if the tracer dies, and would then run beside its copy.
"""

import contextlib
import errno
import os
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from migrated.core.errors import FreezeFailed, ProcessGone
from migrated.linux.procfs import cgroup_paths, read_mounts
from omprotocol.timeouts import scaled

_RMDIR_TIMEOUT_S = scaled(5.0)
_POLL_S = 0.001
_SLOWEST_POLL_S = 0.016
"""A process needs CPU time to freeze, and on a busy node every poll competes with it."""


class Freezer:
    """A freezer cgroup for the processes `pids`. Construct it with `create` or `from_json`."""

    def __init__(self, pids: list[int], path: Path, homes: list[str], is_v2: bool) -> None:
        self.pids = pids
        self.path = path
        self.is_v2 = is_v2
        self._previous_cgroups = homes

    @classmethod
    def create(cls, pid: int | Sequence[int], label: str) -> Freezer:
        """Create the cgroup for one or several processes; nothing is moved or frozen yet.

        Raises ProcessGone, FreezeFailed (this machine has no freezer, or creating a cgroup is not permitted).
        """
        pids = [pid] if isinstance(pid, int) else list(pid)
        why = "no cgroup freezer is mounted"
        for root, is_v2 in hierarchies():
            homes = [_cgroup_directory(each, root, is_v2) for each in pids]
            path = Path(homes[0]) / f"om.{label}"
            try:
                path.mkdir(exist_ok=True)
            except OSError as error:
                why = f"{path}: {error.strerror}"
                continue
            if (path / ("cgroup.freeze" if is_v2 else "freezer.state")).exists():
                return cls(pids, path, homes, is_v2)
            path.rmdir()
        raise FreezeFailed(pids[0], why)

    def enter(self) -> None:
        """Move the processes into the cgroup without freezing them.

        This takes the kernel about 10 ms, which a later `freeze` saves. Raises FreezeFailed, ProcessGone.
        """
        for pid in self.pids:
            self._move_in(pid)

    def freeze(self, timeout_s: float = scaled(5.0)) -> None:
        """Move the processes into the cgroup and block until all of them are frozen.

        Raises ProcessGone, or FreezeFailed with the processes thawed and running.
        """
        try:
            # Freeze the cgroup first, so that a process moved in now runs no instruction inside it.
            self._set_frozen(True)
            for pid in set(self.pids) - set(self._members()):
                self._move_in(pid)
            self._wait_frozen(time.monotonic() + timeout_s)
        except BaseException:
            with contextlib.suppress(OSError):
                self.thaw()
            raise

    def freeze_tree(self, relatives: Callable[[], list[int]], timeout_s: float = scaled(5.0)) -> None:
        """Freeze the root and its descendants, including those forked while the freeze is in progress.

        `relatives` returns the PIDs of the current descendants. Raises as `freeze` does.
        """
        while True:
            self.freeze(timeout_s)
            inside = set(self._members())
            # A process that has exited never enters the cgroup, so each PID is tried only once.
            late = [pid for pid in relatives() if pid not in inside and pid not in self.pids]
            if not late:
                return
            root = next(root for root, is_v2 in hierarchies() if is_v2 == self.is_v2)
            for pid in late:
                with contextlib.suppress(ProcessGone):
                    self._previous_cgroups.append(_cgroup_directory(pid, root, self.is_v2))
                    self.pids.append(pid)

    def _move_in(self, pid: int) -> None:
        try:
            self._move(pid, self.path)
        except ProcessGone:
            if pid == self.pids[0]:
                raise

    @property
    def frozen(self) -> bool:
        """Whether all processes in the cgroup are frozen."""
        return self.path_exists() and self._is_frozen()

    @property
    def tree(self) -> list[int]:
        """The PIDs in the cgroup, including children forked inside it; the root comes first."""
        return sorted(self._members(), key=lambda pid: pid != self.pids[0])

    def refreeze(self) -> None:
        """Start freezing the cgroup again, without waiting."""
        if self.path_exists():
            self._set_frozen(True)

    def path_exists(self) -> bool:
        """Whether the cgroup exists."""
        return self.path.exists()

    def thaw(self) -> None:
        """Let the processes run. Harmless if they are not frozen."""
        if self.path_exists():
            self._set_frozen(False)

    def release(self, timeout_s: float = _RMDIR_TIMEOUT_S) -> None:
        """Thaw, move every process back to its previous cgroup and remove this one. Harmless if it is gone.

        Waits for processes that are exiting, and raises OSError after `timeout_s`.
        """
        if not self.path_exists():
            return
        self.thaw()
        homes = dict(zip(self.pids, self._previous_cgroups, strict=True))
        deadline = time.monotonic() + timeout_s
        while True:
            for pid in self._members():
                home = Path(homes.get(pid, self._previous_cgroups[0]))
                with contextlib.suppress(ProcessGone):
                    try:
                        self._move(pid, home)
                    except FreezeFailed:
                        self._move(pid, self.path.parent)
            try:
                self.path.rmdir()
                return
            except FileNotFoundError:
                return
            except OSError as error:
                # A process that is exiting keeps the cgroup busy for a moment.
                if error.errno != errno.EBUSY or time.monotonic() > deadline:
                    raise
            time.sleep(_POLL_S)

    def to_json(self) -> dict[str, Any]:
        """Return a record from which `from_json` rebuilds this freezer."""
        return {"pids": self.pids, "path": str(self.path), "homes": self._previous_cgroups, "v2": self.is_v2}

    @classmethod
    def from_json(cls, record: dict[str, Any]) -> Freezer:
        """Rebuild a freezer from a stored record. Raises KeyError or TypeError if the record is malformed."""
        return cls(
            [int(pid) for pid in record["pids"]],
            Path(record["path"]),
            [str(home) for home in record["homes"]],
            bool(record["v2"]),
        )

    def _set_frozen(self, frozen: bool) -> None:
        if self.is_v2:
            (self.path / "cgroup.freeze").write_text("1" if frozen else "0")
        else:
            (self.path / "freezer.state").write_text("FROZEN" if frozen else "THAWED")

    def _move(self, pid: int, group: Path) -> None:
        try:
            (group / "cgroup.procs").write_text(str(pid))
        except ProcessLookupError as error:
            raise ProcessGone(pid) from error
        except OSError as error:
            raise FreezeFailed(pid, f"{group}: {error.strerror}") from error

    def _members(self) -> list[int]:
        try:
            return [int(line) for line in (self.path / "cgroup.procs").read_text().split()]
        except OSError:
            return []

    def _is_frozen(self) -> bool:
        if self.is_v2:
            return "frozen 1" in (self.path / "cgroup.events").read_text()
        return (self.path / "freezer.state").read_text().strip() == "FROZEN"

    def _wait_frozen(self, deadline: float) -> None:
        pause_s = _POLL_S
        while not self._is_frozen():
            if not os.path.exists(f"/proc/{self.pids[0]}"):
                raise ProcessGone(self.pids[0])
            if time.monotonic() > deadline:
                raise FreezeFailed(self.pids[0], "it does not come to a standstill")
            time.sleep(pause_s)
            pause_s = min(2 * pause_s, _SLOWEST_POLL_S)


def hierarchies() -> list[tuple[Path, bool]]:
    """Mount points of the v2 hierarchy and of the v1 freezer, v2 first. Source: /proc/self/mountinfo, proc(5)."""
    found: list[tuple[Path, bool]] = []
    for mount in read_mounts("self", "cgroup"):
        if mount.kind == "cgroup2":
            found.append((Path(mount.point), True))
        elif mount.kind == "cgroup" and "freezer" in mount.options:
            found.append((Path(mount.point), False))
    return sorted(found, key=lambda entry: not entry[1])


def is_freezing(tid: int) -> bool:
    """Whether a cgroup of the thread is frozen, or on its way to that.  Raises ProcessGone."""
    for root, is_v2 in hierarchies():
        group = Path(_cgroup_directory(tid, root, is_v2))
        for one in (group, *group.parents):
            with contextlib.suppress(OSError):  # the root has no such file
                if (one / ("cgroup.freeze" if is_v2 else "freezer.state")).read_text().strip() not in ("0", "THAWED"):
                    return True
    return False


def _cgroup_directory(pid: int, root: Path, is_v2: bool) -> str:
    return str(root / _group_of(pid, is_v2).lstrip("/"))


def _group_of(pid: int, is_v2: bool) -> str:
    try:
        groups = cgroup_paths(pid)
    except (FileNotFoundError, ProcessLookupError) as error:
        raise ProcessGone(pid) from error
    for controllers, group in groups.items():
        if not controllers if is_v2 else "freezer" in controllers.split(","):
            return group
    return "/"
