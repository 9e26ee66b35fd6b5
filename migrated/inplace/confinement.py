"""Detect restrictions that a body has put on itself, such as namespaces or chroot, which a return must not lift.

The process is compared with its parent, from which it inherited these settings. Changes nothing.
"""

import os

from migrated.core.errors import ProcessGone
from migrated.linux import private_uid
from migrated.probe.maps import read_stat
from migrated.probe.relatives import thread_reason
from migrated.probe.status import confining_label

CHANGED_ROOT = "it has changed its root directory"
_NAMESPACES = {"user": "user", "mnt": "mount", "net": "network", "uts": "UTS", "pid_for_children": "PID"}


def read_confinement(pid: int) -> list[str]:
    """Describe each restriction for the user; the list is empty for almost every process. Raises ProcessGone."""
    parent = read_stat(pid).ppid
    try:
        found = [
            f"it has a {word} namespace of its own"
            for name, word in _NAMESPACES.items()
            if os.readlink(f"/proc/{pid}/ns/{name}") != os.readlink(f"/proc/{parent}/ns/{name}")
            and not (name == "user" and private_uid.chosen())  # the jail's; creating another causes a recall
        ]
        own, others = os.stat(f"/proc/{pid}/root"), os.stat(f"/proc/{parent}/root")
    except (FileNotFoundError, ProcessLookupError) as error:
        raise ProcessGone(pid) from error
    if not found and (own.st_dev, own.st_ino) != (others.st_dev, others.st_ino):
        found.append(CHANGED_ROOT)
    if label := confining_label(pid):
        found.append(f"it is confined by a security module ({label})")
    return [*found, reason] if (reason := thread_reason(pid)) else found
