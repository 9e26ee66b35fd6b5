"""Resolves openMosix's magic links in /mfs (`here`, `home` and others), whose target depends on the calling process.

Stateless.  Reads /proc and the guest records and, for `selected`, asks the daemon.  May block briefly.
"""

import os
from pathlib import Path
from typing import Final

from migrated.jail.guest_records import GuestRecord, read_guests
from migrated.jail.placed_processes import placed_guests
from omprotocol import control
from omprotocol.errors import MosixError
from omprotocol.paths import Paths
from omprotocol.timeouts import scaled

NAMES: Final = ("here", "home", "lastexec", "magic", "selected")
_ASK_S: Final = scaled(2.0)


def resolve_link(name: str, pid: int, own: int, run_dir: Path) -> int:
    """Return the node to which link `name` (one of NAMES) points for local process `pid`.  `own` is this node."""
    if name in ("here", "magic"):
        return own
    guest = _guest_of(pid, run_dir)
    home = guest.home if guest is not None else own
    if name == "lastexec":
        # The root of a guest tree executed its program at home; other processes are taken to have done so here.
        return home if guest is not None and guest.host_pid == pid else own
    return _selected(pid, run_dir) or home if name == "selected" else home


def _guest_of(pid: int, run_dir: Path) -> GuestRecord | None:
    """Return the guest whose process tree contains `pid`, or None.  Each guest has its own PID namespace."""
    try:
        namespace = os.stat(f"/proc/{pid}/ns/pid").st_ino
        if namespace == os.stat("/proc/self/ns/pid").st_ino:
            return None
    except OSError:
        return None
    for guest in (*read_guests(run_dir), *placed_guests(run_dir)):
        try:
            if os.stat(f"/proc/{guest.host_pid}/ns/pid").st_ino == namespace:
                return guest
        except OSError:
            continue
    return None


def _selected(pid: int, run_dir: Path) -> int:
    try:
        asked = {"pid": pid, "cantmove": False}
        rules = control.request("process.get", asked, timeout_s=_ASK_S, paths=Paths(run_dir=run_dir))
        return int(rules.get("selected", 0))
    except MosixError, TypeError, ValueError:
        return 0
