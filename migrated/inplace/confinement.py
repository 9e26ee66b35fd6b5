"""What a process has shut itself off from: it must not find that open again because it has come home.

Compared with its parent, from which it had everything.  Reads only.
"""

from __future__ import annotations

import os

from migrated.core.errors import ProcessGone
from migrated.probe.maps import read_stat
from migrated.probe.relatives import thread_reason

_NAMESPACES = {"user": "user", "mnt": "mount", "net": "network", "uts": "UTS", "pid_for_children": "PID"}


def read_confinement(pid: int) -> list[str]:
    """In words for a person; empty for next to every process.  Raises ProcessGone."""
    parent = int(read_stat(pid)[1])
    try:
        found = [
            f"it has a {word} namespace of its own"
            for name, word in _NAMESPACES.items()
            if os.readlink(f"/proc/{pid}/ns/{name}") != os.readlink(f"/proc/{parent}/ns/{name}")
        ]
        own, others = os.stat(f"/proc/{pid}/root"), os.stat(f"/proc/{parent}/root")
    except (FileNotFoundError, ProcessLookupError) as error:
        raise ProcessGone(pid) from error
    if not found and (own.st_dev, own.st_ino) != (others.st_dev, others.st_ino):
        found.append("it has changed its root directory")
    return [*found, reason] if (reason := thread_reason(pid)) else found
