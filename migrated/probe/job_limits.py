"""The limits that a job's cgroups put on it at home: MemoryMax=, MemorySwapMax=, CPUQuota= and TasksMax=.

The tightest value on the path to the root group counts.  Groups that also contain openMosix are ignored: their limits
describe the size of the machine or container.  Read-only.
Sources: Documentation/admin-guide/cgroup-v2.rst and cgroup-v1/.
"""

import contextlib
import os
import re
from collections.abc import Collection, Iterator
from pathlib import PurePath

from migrated.core.errors import ProcessGone
from migrated.core.reasons.staying import Why
from migrated.linux.cgroup_limits import JobLimits, swap_bytes
from migrated.linux.cgroups import Group, groups_of, read_words, subgroups, with_controller
from migrated.probe.shared_readings import read_once, read_once_per_survey
from migrated.probe.status import parent_of
from omprotocol.reason import Reason

_UNLIMITED_BYTES = 1 << 62  # version 1 shows no limit as a number near 2**63
_OF_A_USER = re.compile(r"/user(-\d+)?\.slice$|/user@\d+\.service$")


def limits_of(pid: int) -> JobLimits:
    """The cgroup limits of process `pid`.  Raises ProcessGone."""
    return _limits(_groups(pid), groups_of())


def own_processor_share() -> float:
    """The part of one processor that this process's cgroups allow it; 1 if they allow a whole one or more."""
    group = with_controller(groups_of(), "cpu")
    paths = () if group is None else (group.path, *map(str, PurePath(group.path).parents))
    return min([1.0, *(quota[0] / quota[1] for quota in map(_cpu, paths) if quota is not None)])


def has_own_limits(pid: int) -> bool:
    """Whether a group limits the process that does not hold all jobs of its user.  Raises ProcessGone."""
    groups, own = _groups(pid), groups_of()
    memory, cpu, tasks = (
        [path for path in _path(groups, own, name) if not _OF_A_USER.search(path)] for name in ("memory", "cpu", "pids")
    )
    most_tasks = _least(*(_number(path, "pids.max") for path in tasks))
    limits = [*map(_memory, memory), *map(_cpu, cpu), JobLimits(tasks=most_tasks).deliberate.tasks]
    return any(limit is not None for limit in limits)


def limit_reasons(pids: Collection[int], head: int) -> list[Reason]:
    """Why a tree's limits could not be kept on another node.  Raises ProcessGone if its root, `head`, has ended."""
    own, groups = read_once(groups_of), _groups(head)
    limits = _limits(groups, own).deliberate
    for pid in pids:
        try:
            if pid != head and (theirs := _groups(pid)) != groups and _limits(theirs, own).deliberate != limits:
                return [Why.CHILD_WITH_OTHER_LIMITS(member=pid)]
        except ProcessGone:
            continue
    for what, path in _common_limits(groups, own):
        if other := _other_process(path, pids, head):
            return [Why.SHARED_LIMIT(limit=what, group=os.path.basename(path), other=other)]
    return []


def common_limit(pid: int) -> tuple[str, str] | None:
    """Kind and group of a limit that keeps the children of `pid` from leaving one by one.  Raises ProcessGone."""
    return next(((what, os.path.basename(path)) for what, path in _common_limits(_groups(pid), groups_of())), None)


def _common_limits(groups: list[Group], own: list[Group]) -> Iterator[tuple[str, str]]:
    for controller, what, limit_in in (("memory", "memory limit", _memory), ("cpu", "CPU quota", _cpu)):
        for path in _path(groups, own, controller):
            if _is_one_job(path) and limit_in(path) is not None:
                yield what, path


def _groups(pid: int) -> list[Group]:
    try:
        return read_once_per_survey(groups_of, pid)
    except (FileNotFoundError, ProcessLookupError) as gone:
        raise ProcessGone(pid) from gone


def _limits(groups: list[Group], own: list[Group]) -> JobLimits:
    paths = list(_path(groups, own, "memory"))
    memory = _least(*map(_memory, paths))
    swap = None if memory is None else _least(swap_bytes(), *(_swap(path, memory) for path in paths))
    quotas = [quota for quota in map(_cpu, _path(groups, own, "cpu")) if quota is not None]
    return JobLimits(
        memory_bytes=memory,
        swap_bytes=swap or 0,
        cpu_us=min(quotas, key=lambda quota: quota[0] / quota[1], default=None),
        tasks=_least(*(_number(path, "pids.max") for path in _path(groups, own, "pids"))),
    )


def _path(groups: list[Group], own: list[Group], controller: str) -> Iterator[str]:
    """The job's group and its ancestors, up to but excluding the first that also contains this process."""
    theirs, ours = with_controller(groups, controller), with_controller(own, controller)
    if theirs is not None and ours is not None:
        path, common = theirs.path, os.path.commonpath([theirs.path, ours.path])
        while len(path) > len(common):
            yield path
            path = os.path.dirname(path)


def _is_one_job(path: str) -> bool:
    """Whether the cgroup holds a single job, unlike a slice or a user's manager, whose limit just caps each job."""
    name = os.path.basename(path)
    return not name.endswith(".slice") and not name.startswith("user@")


def _other_process(path: str, tree: Collection[int], root: int) -> int | None:
    """A process in this group that is neither in the tree nor an ancestor of it (such as the waiting shell)."""
    related, ancestor = set(tree), root
    with contextlib.suppress(ProcessGone):
        while ancestor:
            related.add(ancestor := parent_of(ancestor))
    members = (int(word) for group in subgroups(path) for word in read_words(group, "cgroup.procs"))
    return next((pid for pid in members if pid not in related), None)


def _memory(path: str) -> int | None:
    return _least(_number(path, "memory.max"), _number(path, "memory.limit_in_bytes"))


def _swap(path: str, memory_bytes: int) -> int | None:
    both = _number(path, "memory.memsw.limit_in_bytes")
    return _number(path, "memory.swap.max") if both is None else max(0, both - memory_bytes)


def _cpu(path: str) -> tuple[int, int] | None:
    words = read_words(path, "cpu.max") or read_words(path, "cpu.cfs_quota_us") + read_words(path, "cpu.cfs_period_us")
    return (int(words[0]), int(words[1])) if len(words) == 2 and words[0].isdigit() else None


def _number(path: str, name: str) -> int | None:
    words = read_words(path, name)
    return int(words[0]) if words and words[0].isdigit() and int(words[0]) < _UNLIMITED_BYTES else None


def _least(*limits: int | None) -> int | None:
    return min((limit for limit in limits if limit is not None), default=None)
