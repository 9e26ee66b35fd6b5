"""The cgroups that limit a jail, in each hierarchy that has the memory, pids or cpu controller.

    openmosix-jail-MID    the host's limits for any guest, including the jail's own processes
        helpers           init, the guest's parent, CRIU
        job               the guest, under the limits that it has at home; in version 2 its freezer group is in here

A node that cannot create these groups accepts only guests that have no limits of their own.  A jail gets no swap, so
that no secret of a guest stays on its host's disk.  Only version 2 can ensure that, so a node with swap needs it.
"""

import contextlib
import errno
import os
from collections.abc import Collection, Mapping
from typing import Annotated

import msgspec

from migrated.linux.cgroups import (
    find_groups,
    groups_of,
    jail_parent,
    read_words,
    remove_group,
    with_controller,
    write_file,
)
from omprotocol.errors import EXIT_FAILED, MosixError
from omprotocol.machine_memory import memory_bytes

MEMORY_SHARE = 0.9
"""The share of the host's memory that a jail may use.  Beyond it the kernel kills the guest, not a host process."""
TASKS_LIMIT = 16384
PREFIX = "openmosix-jail-"
_HELPERS, _JOB = "helpers", "job"
_OVER_LIMIT = "it uses more memory here than its limit allows"
_MAY_SWAP = "it could be written to this node's swap, which only the memory controller of cgroup version 2 can prevent"
FEW_TASKS = 512
"""A task limit below this was set on purpose.  systemd's defaults (15 % or 33 % of the kernel's limit) are higher."""
_Count = Annotated[int, msgspec.Meta(ge=0)]
_Microseconds = Annotated[int, msgspec.Meta(ge=1000)]


class JobLimits(msgspec.Struct, frozen=True, omit_defaults=True):
    """A job's cgroup limits; None means unlimited.

    `swap_bytes`: the swap allowed on top of `memory_bytes`.  `cpu_us`: the CPU quota and its period.
    """

    memory_bytes: _Count | None = None
    swap_bytes: _Count = 0
    cpu_us: tuple[_Microseconds, _Microseconds] | None = None
    tasks: _Count | None = None

    @property
    def deliberate(self) -> JobLimits:
        """A copy with only the limits that were set on purpose.

        A task limit of FEW_TASKS or more is dropped: it may be systemd's default, which must not prevent a move.
        """
        return self if self.tasks is not None and self.tasks < FEW_TASKS else msgspec.structs.replace(self, tasks=None)


_NO_LIMITS = JobLimits()


class GuestLimits:
    """The cgroups of one jail."""

    def __init__(self, wanted: JobLimits = _NO_LIMITS, groups: Mapping[str, str] | None = None) -> None:
        self._wanted = wanted
        self._jails = dict(groups or {})
        self.freezer_parent: str | None = None
        """The group in which the guest's freezer group must be created; None if any will do."""

    @property
    def groups(self) -> dict[str, str]:
        """The jail's group for each controller."""
        return dict(self._jails)

    @property
    def paths(self) -> list[str]:
        """The jail's group in each hierarchy."""
        return list(dict.fromkeys(self._jails.values()))

    @classmethod
    def create(cls, mid: str, wanted: JobLimits = _NO_LIMITS) -> GuestLimits:
        """Create the groups of the jail `mid`.  The limits `wanted` take effect with `enforce`.

        Raises MosixError if this node cannot enforce `wanted`.
        """
        made = cls(wanted)
        try:
            made._add_controllers(mid)
            made._deny_swap()
        except MosixError:
            made.remove(0.0)
            raise
        made._cap()
        return made

    def _add_controllers(self, mid: str) -> None:
        wanted, own = self._wanted, groups_of()
        for controller in dict.fromkeys(["memory", "pids", *_controllers(wanted)]):
            try:
                group = with_controller(own, controller)
                parent = group and jail_parent(group)
                if not group or not parent:
                    raise OSError("no such cgroup is delegated to openMosix")
                self._add(controller, group.version, os.path.join(parent, PREFIX + mid))
            except OSError as error:
                if controller in _controllers(wanted.deliberate):
                    raise _refusal(f"its {controller} limit cannot be enforced here ({error})") from error
        if wanted.swap_bytes and (wanted.memory_bytes or 0) < _memory_share():
            raise _refusal("beyond its memory limit it swaps at home, and would be killed here, where it gets no swap")

    @classmethod
    def of(cls, mid: str) -> GuestLimits:
        """Find the groups that another process has created for the jail `mid`."""
        found = cls()
        for path in find_groups(PREFIX + mid):
            for controller in ("memory", "pids", "cpu"):
                if _is_version_2(path) or any(name.startswith(f"{controller}.") for name in os.listdir(path)):
                    found._jails.setdefault(controller, path)
        return found

    def _add(self, controller: str, version: int, jail: str) -> None:
        if version == 2:
            write_file(os.path.dirname(jail), "cgroup.subtree_control", f"+{controller}")
        for leaf in (_HELPERS, _JOB):
            os.makedirs(os.path.join(jail, leaf), 0o755, exist_ok=True)
        self._jails[controller] = jail
        if version == 2:
            self.freezer_parent = os.path.join(jail, _JOB)
            write_file(jail, "cgroup.subtree_control", f"+{controller}")

    def _deny_swap(self) -> None:
        jail = self._jails.get("memory")
        if jail is not None and read_words(jail, "memory.swap.max"):
            write_file(jail, "memory.swap.max", 0)
        elif swap_bytes():
            raise _refusal(_MAY_SWAP)

    def _cap(self) -> None:
        if (jail := self._jails.get("memory")) is not None:
            write_file(jail, "memory.max" if _is_version_2(jail) else "memory.limit_in_bytes", _memory_share())
        if (jail := self._jails.get("pids")) is not None:
            write_file(jail, "pids.max", TASKS_LIMIT)

    def join(self) -> None:
        """Move the single-threaded caller, and its future children, into the `helpers` cgroup.  Raises OSError."""
        for path in self.paths:
            # In version 1 a thread moves itself without waiting, while moving a process takes some 10 ms.
            write_file(os.path.join(path, _HELPERS), "cgroup.procs" if _is_version_2(path) else "tasks", 0)

    def open_memory_group(self) -> int | None:
        """Open cgroup.procs of the job's memory group; None if the job has no memory limit.  Raises OSError.

        CRIU must join that group before the restore: pages stay charged to the group in which they were first touched.
        """
        if self._wanted.memory_bytes is None:
            return None
        return os.open(os.path.join(self._jails["memory"], _JOB, "cgroup.procs"), os.O_WRONLY | os.O_CLOEXEC)

    def enforce(self, pids: Collection[int]) -> None:
        """Put the restored processes, and no others, under the job's limits.  Raises MosixError, OSError."""
        jobs = self._job_groups()
        if not pids and self._wanted.deliberate != _NO_LIMITS:
            raise _refusal("its limits cannot be enforced here (no cgroup freezer)")
        for job in set(jobs.values()):
            present = set(map(int, read_words(job, "cgroup.procs")))
            for pid in present.difference(pids):
                with contextlib.suppress(ProcessLookupError):
                    write_file(os.path.join(os.path.dirname(job), _HELPERS), "cgroup.procs", pid)
            for pid in set(pids) - present if job != self.freezer_parent else ():
                write_file(job, "cgroup.procs", pid)
        self._write_limits(jobs)

    def enforce_on_newcomers(self, mid: str, wanted: JobLimits) -> list[str]:
        """Set the limits of the empty jail `mid`.  Returns the groups that a process must join, beside its freezer.

        Raises MosixError, OSError.
        """
        self._wanted = wanted
        self._add_controllers(mid)
        jobs = self._job_groups()
        self._write_limits(jobs)
        return [job for job in dict.fromkeys(jobs.values()) if not _is_version_2(job)]

    def _job_groups(self) -> dict[str, str]:
        controllers = (name for name in _controllers(self._wanted) if name in self._jails)
        return {name: os.path.join(self._jails[name], _JOB) for name in controllers}

    def _write_limits(self, jobs: Mapping[str, str]) -> None:
        wanted = self._wanted
        if "pids" in jobs:
            write_file(jobs["pids"], "pids.max", wanted.tasks)
        if wanted.cpu_us is not None:
            _limit_cpu(jobs["cpu"], *wanted.cpu_us)
        if wanted.memory_bytes is not None:
            _limit_memory(jobs["memory"], wanted.memory_bytes, wanted.swap_bytes)

    def remove(self, timeout_s: float) -> bool:
        """Remove the groups once the jail is gone; False if that takes too long."""
        gone = [remove_group(path, timeout_s) for path in self.paths]
        return all(gone)


def _controllers(limits: JobLimits) -> list[str]:
    values = {"memory": limits.memory_bytes, "pids": limits.tasks, "cpu": limits.cpu_us}
    return [name for name, value in values.items() if value is not None]


def _limit_cpu(group: str, quota_us: int, period_us: int) -> None:
    if _is_version_2(group):
        write_file(group, "cpu.max", f"{quota_us} {period_us}")
        return
    write_file(group, "cpu.cfs_period_us", period_us)
    try:
        write_file(group, "cpu.cfs_quota_us", quota_us)
    except OSError as error:
        if error.errno != errno.EINVAL:  # EINVAL: a version 1 ancestor has a smaller quota, which applies
            raise


def _limit_memory(group: str, memory_bytes: int, swap: int) -> None:
    """Set the memory and swap limits.  The swap files are missing if the kernel does not account for swap."""
    if _is_version_2(group):
        if read_words(group, "memory.swap.max"):
            write_file(group, "memory.swap.max", swap)
        write_file(group, "memory.max", memory_bytes)
        events = read_words(group, "memory.events")
        if events[events.index("oom") + 1] != "0":
            raise _refusal(_OVER_LIMIT)
        return
    try:
        write_file(group, "memory.limit_in_bytes", memory_bytes)
        if read_words(group, "memory.memsw.limit_in_bytes"):
            write_file(group, "memory.memsw.limit_in_bytes", memory_bytes + swap)
    except OSError as error:
        if error.errno != errno.EBUSY:
            raise
        raise _refusal(_OVER_LIMIT) from error


def _is_version_2(group: str) -> bool:
    return os.path.exists(os.path.join(group, "cgroup.controllers"))


def _memory_share() -> int:
    return int(total_bytes() * MEMORY_SHARE)


def _refusal(why: str) -> MosixError:
    return MosixError("no-limits", f"{why}.", EXIT_FAILED)


def total_bytes() -> int:
    """How much memory this machine has."""
    return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")


def swap_bytes() -> int:
    """How much swap space this machine has."""
    with open("/proc/meminfo", encoding="ascii") as file:
        return next((int(line.split()[1]) << 10 for line in file if line.startswith("SwapTotal:")), 0)


def available_bytes() -> int:
    """How much more memory this machine can provide without swapping."""
    return memory_bytes()[0]
