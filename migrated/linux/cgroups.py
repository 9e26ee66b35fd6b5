"""Finding, entering and removing openMosix's cgroups, in version 1 and 2."""

import contextlib
import errno
import os
import subprocess
import time
from collections.abc import Iterator
from typing import NamedTuple

from migrated.linux import systemd_scopes
from migrated.linux.procfs import cgroup_paths, read_mounts

_RETRY_S = 0.01
_SHIMS = "shims"
"""The shims' leaf group.  In version 2 a group that delegates controllers holds no process, so jails are siblings."""
_UNMANAGED = "openmosix"
"""The parent of the shims' group on a system without systemd scopes."""
_holders: list[subprocess.Popen[bytes]] = []
"""Processes that keep the guests' scope alive for as long as the zygote, or a shim forked from it, lives."""


class Group(NamedTuple):
    """A process's group in one hierarchy.  `controllers` is empty for version 2."""

    version: int
    controllers: list[str]
    mount_point: str
    path: str


def groups_of(pid: int | str = "self") -> list[Group]:
    """The groups of a process in the hierarchies that are mounted here, version 2 first.  Raises OSError."""
    own = cgroup_paths(pid)
    found: list[Group] = []
    for _, top, point, kind, options in read_mounts("self", "cgroup"):
        if kind == "cgroup2" and "" in own:
            found.append(Group(2, [], point, _below(point, top, own[""])))
        elif kind == "cgroup":
            # A controller, or a name, belongs to one hierarchy only.
            names = [name for name in own if name.partition(",")[0] in options]
            found += [Group(1, name.split(","), point, _below(point, top, own[name])) for name in names]
    return sorted(found, key=lambda group: -group.version)


def with_controller(groups: list[Group], controller: str) -> Group | None:
    """The one of `groups` whose hierarchy can have this controller."""
    bound = [group for group in groups if controller in group.controllers]
    return next(iter(bound or [group for group in groups if group.version == 2]), None)


def jail_parent(own: Group) -> str | None:
    """The directory in which a shim in group `own` may create groups with limits; None if systemd delegated none."""
    parent = os.path.dirname(own.path)
    if (name := systemd_scopes.guests_scope_of(os.path.basename(parent))) is not None:
        guests = os.path.join(own.mount_point, systemd_scopes.GUESTS_SLICE, name)
        return guests if os.path.isdir(guests) else parent
    if systemd_scopes.has_systemd():
        return None
    return own.path if own.version == 1 or own.path == own.mount_point else parent


def leave_service() -> None:
    """Move the caller to a cgroup that outlives the daemon's service and any login session.  Raises OSError."""
    if systemd_scopes.has_systemd():
        _enter_scopes()
        return
    for group in groups_of():
        parent, name = os.path.split(group.path)
        if "omdiscd" in name:  # another service manager's group for the daemon, which it may kill as a whole
            _move(0, os.path.join(parent, _UNMANAGED, _SHIMS))


def _enter_scopes() -> None:
    shims, guests = systemd_scopes.new_names()
    with systemd_scopes.start_shims_scope(shims, _own_slice()) as holder:
        for path in _scope_paths(holder.pid, shims):
            _move(0, leaf := os.path.join(path, _SHIMS))
            spare_from_oomd(leaf)
    _holders.append(systemd_scopes.start_guests_scope(guests, shims))
    for path in _scope_paths(_holders[-1].pid, guests):
        _move(_holders[-1].pid, os.path.join(path, "holder"))


def spare_from_oomd(path: str) -> None:
    """Have systemd-oomd kill this group only if there is no other, since a killed home shim loses its job.

    ManagedOOMPreference=avoid would set this attribute on the scope, but only leaf groups are candidates, and they do
    not inherit it.  Sources: systemd.resource-control(5), systemd-oomd.service(8).  Raises OSError.
    """
    try:
        os.setxattr(path, "user.oomd_avoid", b"1")
    except OSError as error:
        if error.errno not in (errno.EOPNOTSUPP, errno.EPERM, errno.EACCES):  # version 1, or a container
            raise


def _own_slice() -> str:
    """The slice of the daemon's service; system.slice for a daemon that was started from a login."""
    for group in groups_of():
        parent, name = os.path.split(group.path)
        if name == "omdiscd.service" and parent.endswith(".slice"):
            return os.path.basename(parent)
    return "system.slice"


def _scope_paths(pid: int, name: str) -> list[str]:
    return [group.path for group in groups_of(pid) if os.path.basename(group.path) == name]


def _move(pid: int, path: str) -> None:
    os.makedirs(path, 0o755, exist_ok=True)
    write_file(path, "cgroup.procs", pid)


def find_groups(*names: str) -> list[str]:
    """Every group with one of these names, in all hierarchies, children before their parents.

    Searches everywhere, because a guest outlives the daemon that accepted it, which may have been of another release or
    in other groups.
    """
    points = dict.fromkeys(group.mount_point for group in groups_of())
    return [path for point in points for path in subgroups(point) if os.path.basename(path) in names]


def subgroups(path: str) -> Iterator[str]:
    """`path` and all groups below it, children before their parents.  Skips those that vanish meanwhile."""
    try:
        has_children = os.stat(path).st_nlink > 2
        children = [entry.path for entry in os.scandir(path) if entry.is_dir()] if has_children else []
    except FileNotFoundError, PermissionError:
        return
    for child in children:
        yield from subgroups(child)
    yield path


def remove_group(path: str, timeout_s: float) -> bool:
    """Remove the group and those below it once their last process is gone; False if that takes too long."""
    end_s = time.monotonic() + timeout_s
    while True:
        try:
            for group in list(subgroups(path)):
                with contextlib.suppress(FileNotFoundError):
                    os.rmdir(group)
            return True
        except OSError:
            if time.monotonic() > end_s:
                return False
            time.sleep(_RETRY_S)


def write_file(group: str, name: str, value: object) -> None:
    """Write one of a group's files.  Raises OSError."""
    with open(os.path.join(group, name), "w", encoding="ascii") as file:
        file.write(str(value))


def read_words(group: str, name: str) -> list[str]:
    """The words in one of a group's files; empty if its controller is off or the group is gone."""
    try:
        with open(os.path.join(group, name), encoding="ascii") as file:
            return file.read().split()
    except OSError as error:
        if error.errno not in (errno.ENOENT, errno.ENODEV, errno.EOPNOTSUPP):  # the last: a threaded group
            raise
        return []


def _below(mount_point: str, top: str, path: str) -> str:
    if top != "/" and path.startswith(top):
        path = path[len(top) :]
    return os.path.join(mount_point, path.lstrip("/")) if path.strip("/") else mount_point
