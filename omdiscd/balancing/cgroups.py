"""Finds the control groups of a process, in version 1 and 2, and reads their files."""

import functools
import os
from pathlib import Path

from migrated.linux.procfs import read_mounts


def groups_of(pid: int | str, controller: str) -> list[Path]:
    """The cgroup of process `pid` (or "self") for `controller` ("" means cgroup v2), then its visible ancestors.

    Empty if there is no such hierarchy or process.
    """
    return _groups_in(read_file(f"/proc/{pid}", "cgroup"), controller)


def read_file(directory: Path | str, name: str) -> str:
    """The stripped text of a small kernel file; empty if it cannot be read."""
    try:
        with open(f"{directory}/{name}", "rb", buffering=0) as file:
            return os.fsdecode(file.read()).strip()
    except OSError:
        return ""


@functools.lru_cache(maxsize=1024)
def _groups_in(memberships: str, controller: str) -> list[Path]:
    mount = _mount_of(controller)
    if mount is None:
        return []
    for line in filter(None, memberships.split("\n")):
        _, controllers, path = line.split(":", 2)
        if controllers == controller or (controller and controller in controllers.split(",")):
            below = Path(path.lstrip("/"))
            return [mount / below, *(mount / parent for parent in below.parents)]
    return []


@functools.cache
def _mount_of(controller: str) -> Path | None:
    for mount in read_mounts("self", "cgroup"):
        if (mount.kind == "cgroup2" and not controller) or (mount.kind == "cgroup" and controller in mount.options):
            return Path(mount.point)
    return None
