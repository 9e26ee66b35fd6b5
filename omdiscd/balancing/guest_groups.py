"""The control group of a guest, seen from the daemon: its processes and the CPU time they have used."""

from pathlib import Path

from omdiscd.balancing.cgroups import groups_of, read_file
from omdiscd.balancing.sampling.sampler import cpu_used_s

GUEST_PREFIX = "openmosix-guest-"


def guest_group(pid: int) -> Path | None:
    """The group that holds the guest `pid` and all its descendants; None if the guest is gone."""
    groups = (*groups_of(pid, ""), *groups_of(pid, "freezer"))
    return next((group for group in groups if group.name.startswith(GUEST_PREFIX)), None)


def guest_members(pid: int) -> list[int]:
    """The guest `pid` and its descendants, by their PIDs on this machine."""
    group = guest_group(pid)
    return [pid] if group is None else [int(word) for word in read_file(group, "cgroup.procs").split()]


def guest_cpu_s(pid: int) -> float:
    """CPU seconds that the guest and its descendants, ended ones too, have used here; 0 if it is gone."""
    group = guest_group(pid)
    for line in read_file(group, "cpu.stat").splitlines() if group is not None else ():
        name, _, value = line.partition(" ")
        if name == "usage_usec":
            return int(value) / 1e6
    # The cgroup v1 freezer does no CPU accounting.
    return sum(cpu_used_s(member, with_children=True) for member in guest_members(pid))
