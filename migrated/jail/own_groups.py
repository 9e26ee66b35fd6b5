"""Where this process is in the hierarchies of control groups, version 1 and 2, and how a group is removed."""

from __future__ import annotations

import os
import time

_RETRY_S = 0.01
_SERVICE = "omdiscd.service"
_SHIMS = "openmosix/shims"  # a leaf: in version 2 the guests' groups, with their limits, are made beside it


def own_groups(*controllers: str) -> list[tuple[int, str]]:
    """(version, directory) of the caller's own group in each hierarchy that may have one of these, version 2 first.

    The one of version 2 always may: whether it does, its files tell. For the daemon as a service of systemd it is the
    group of its shims (see `leave_service`).
    """
    wanted = set(controllers)
    found = [(version, _outside(path)) for version, names, path in _own() if version == 2 or wanted & set(names)]
    return sorted(found, reverse=True)


def leave_service() -> None:
    """Move the caller out of the daemon's service group, in every hierarchy, into one beside it: what is in there is
    no part of the service, but still of its slice. Does nothing for a daemon that is no service. Raises OSError.
    """
    for _, _, path in _own():
        outside = _outside(path)
        if outside != path:
            os.makedirs(outside, 0o755, exist_ok=True)
            with open(os.path.join(outside, "cgroup.procs"), "w", encoding="ascii") as file:
                file.write("0")


def remove_group(path: str, timeout_s: float) -> bool:
    """Remove the directory once its last process is gone; False if that takes too long."""
    end_s = time.monotonic() + timeout_s
    while True:
        try:
            os.rmdir(path)
            return True
        except FileNotFoundError:
            return True
        except OSError:
            if time.monotonic() > end_s:
                return False
            time.sleep(_RETRY_S)


def _below(mountpoint: str, top: str, path: str) -> str:
    if top != "/" and path.startswith(top):
        path = path[len(top) :]
    return os.path.join(mountpoint, path.lstrip("/")) if path.strip("/") else mountpoint


def _own() -> list[tuple[int, list[str], str]]:
    """(version, controllers, directory) of the caller's group in each hierarchy that is mounted."""
    own: dict[str, str] = {}
    with open("/proc/self/cgroup", encoding="utf-8") as file:
        for line in file:
            _, controllers, path = line.rstrip("\n").split(":", 2)
            own[controllers] = path
    found: list[tuple[int, list[str], str]] = []
    with open("/proc/self/mountinfo", encoding="utf-8") as file:
        for line in file:
            before, _, after = line.partition(" - ")
            kind, _, options = after.split()[:3]
            top, mountpoint = before.split()[3:5]
            if kind == "cgroup2" and "" in own:
                found.append((2, [], _below(mountpoint, top, own[""])))
            elif kind == "cgroup":
                names = [name for name in own if name and set(name.split(",")) <= set(options.split(","))]
                found += [(1, name.split(","), _below(mountpoint, top, own[name])) for name in names]
    return found


def _outside(path: str) -> str:
    parent, name = os.path.split(path)
    return os.path.join(parent, _SHIMS) if name == _SERVICE else path
