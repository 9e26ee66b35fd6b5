"""The cgroups of a virtual cluster, for cgroup v1 and v2.

Each node has one group per hierarchy, <base>/omlab-<lab>/node<K>, which is the root of its cgroup namespace. Its
processes start in the leaf `init`, because in v2 a group with children and controllers cannot hold processes. Removing
a cluster thaws and kills whatever is left in its groups.
"""

import os
import signal
import time
from dataclasses import dataclass
from pathlib import Path

_V2_CONTROLLERS = ("cpu", "cpuset", "memory", "pids")
_QUOTA_PERIOD_US = 100_000  # the kernel's default; with a tenth of it, a cluster balanced no faster
_REAL_TIME, _REAL_TIME_US = "cpu.rt_runtime_us", 100_000


@dataclass(frozen=True)
class Hierarchy:
    """One cgroup hierarchy mounted on this machine.

    `base` is the group below which clusters are created. `options` are the mount options that identify the hierarchy
    ("cpu,cpuacct", "name=systemd"; empty for v2).
    """

    mount_point: Path
    base: Path
    options: str
    version: int

    def has(self, controller: str) -> bool:
        """Whether a version 1 hierarchy carries this controller."""
        return controller in self.options.split(",")


def hierarchies() -> list[Hierarchy]:
    """All hierarchies that are mounted writable; empty when cgroups cannot be used."""
    own = {}
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        own[controllers] = path.lstrip("/")
    found: dict[str, Hierarchy] = {}
    for line in Path("/proc/self/mountinfo").read_text().splitlines():
        left, _, right = line.partition(" - ")
        point, kind = Path(left.split()[4]), right.split()[0]
        if kind not in ("cgroup", "cgroup2") or not os.access(point, os.W_OK):
            continue
        version = 2 if kind == "cgroup2" else 1
        options = "" if version == 2 else _naming_options(right.split()[2], own)
        # In v2 a group with children cannot hold processes, so start at the root instead of our own group.
        base = point if version == 2 else point / own.get(options, "")
        if options not in found and base.is_dir():
            found[options] = Hierarchy(point, base, options, version)
    return list(found.values())


def _naming_options(super_options: str, own: dict[str, str]) -> str:
    options = set(super_options.split(","))
    for controllers in own:
        if controllers and set(controllers.split(",")) <= options:
            return controllers
    return ",".join(sorted(options - {"rw", "ro"}))


def make_node_groups(lab: str, node: int, quota_percent: int | None, cores: str | None) -> list[Path]:
    """Create the cgroups of one node and return them.

    `quota_percent` is CPU time in percent of one core; `cores` is a list such as "0,2-3". Raises OSError if a requested
    limit cannot be set.
    """
    groups: list[Path] = []
    limited: set[str] = set()
    for hierarchy in hierarchies():
        try:
            group = hierarchy.base / f"omlab-{lab}"
            group.mkdir(exist_ok=True)
            _prepare(hierarchy, group)
            group = group / f"node{node}"
            group.mkdir(exist_ok=True)
            _prepare(hierarchy, group)
            limited |= _limit(group, quota_percent, cores)
        except OSError:
            continue
        groups.append(group)
    for wanted, what in ((quota_percent, "quota"), (cores, "cores")):
        if wanted is not None and what not in limited:
            raise OSError(f"the CPU {what} of node {node} cannot be set: no cgroup here has that controller")
    return groups


def _prepare(hierarchy: Hierarchy, group: Path) -> None:
    if hierarchy.version == 2:
        for controller in _V2_CONTROLLERS:
            _write(group.parent / "cgroup.subtree_control", f"+{controller}")
    elif hierarchy.has("cpuset"):
        _write(group / "cgroup.clone_children", "1")
        for name in ("cpuset.cpus", "cpuset.mems"):
            if not (group / name).read_text().strip():
                (group / name).write_text((group.parent / name).read_text())


def set_quota(group: Path, percent: int) -> bool:
    """Set the CPU quota of a v1 or v2 group, in percent of one core. Returns False if it cannot be set."""
    quota_us = percent * _QUOTA_PERIOD_US // 100
    if (group / "cpu.max").exists():
        return _write(group / "cpu.max", f"{quota_us} {_QUOTA_PERIOD_US}")
    return _write(group / "cpu.cfs_quota_us", str(quota_us))


def allow_real_time(lab: str, node: int) -> None:
    """Let a node's processes have real-time priority, which a new v1 group denies.  Raises OSError.

    The machine's allowance is enough for nine nodes.
    """
    for group in lab_groups(lab):
        if (group / _REAL_TIME).exists():
            for allowed in (group, group / f"node{node}", group / f"node{node}/init"):
                (allowed / _REAL_TIME).write_text(str(_REAL_TIME_US))


def _limit(group: Path, quota_percent: int | None, cores: str | None) -> set[str]:
    done: set[str] = set()
    if quota_percent is not None and set_quota(group, quota_percent):
        done.add("quota")
    if cores is not None and _write(group / "cpuset.cpus", cores):
        done.add("cores")
    return done


def _write(path: Path, text: str) -> bool:
    try:
        path.write_text(text)
    except OSError:
        return False
    return True


def join(groups: list[Path]) -> None:
    """Move this process into the groups."""
    for group in groups:
        (group / "cgroup.procs").write_text(str(os.getpid()))


def join_leaves(groups: list[Path]) -> None:
    """Move this process into the leaf `init` of each group, creating it if necessary."""
    for group in groups:
        (group / "init").mkdir(exist_ok=True)
    join([group / "init" for group in groups])


def lab_groups(lab: str) -> list[Path]:
    """Return the existing top-level groups of a cluster, one per hierarchy."""
    groups = [hierarchy.base / f"omlab-{lab}" for hierarchy in hierarchies()]
    return [group for group in groups if group.is_dir()]


def remove_lab_groups(lab: str, deadline_s: float = 30.0) -> list[Path]:
    """Thaw and kill everything in the groups of a cluster and remove them. Blocks until done.

    Returns the groups that could not be removed before the deadline (none, normally).
    """
    end = time.monotonic() + deadline_s
    while True:
        left = lab_groups(lab)
        for group in left:
            _empty_and_remove(group)
        left = [group for group in left if group.is_dir()]
        if not left or time.monotonic() > end:
            return left
        time.sleep(0.02)


def _empty_and_remove(top: Path) -> None:
    for directory, _, files in os.walk(top, topdown=False):
        group = Path(directory)
        # In v1, even SIGKILL does not end a frozen process.
        if "freezer.state" in files:
            _write(group / "freezer.state", "THAWED")
        if "cgroup.freeze" in files:
            _write(group / "cgroup.freeze", "0")
        try:
            for process in (group / "cgroup.procs").read_text().split():
                os.kill(int(process), signal.SIGKILL)
        except OSError, ValueError:
            pass
        try:
            group.rmdir()
        except OSError:
            pass
