"""Notices mounts and unmounts at home, and whether they have reached a file server.

The server has its own copy of the mounts.  Changes propagate to it only below shared mounts, as all are under systemd.
A change of a mount's flags never does, and `mount --bind -o ro` sets them afterwards.

If a change has not reached the server, its jobs are recalled, and a standing link is replaced.
"""

import select

from migrated.linux.procfs import open_own_mountinfo, read_mounts
from migrated.mfs.server.export import HIDDEN_TYPES

_HOSTS_OWN = ("/proc/", "/sys/")
_IGNORED_TYPES = HIDDEN_TYPES | {"nsfs"}
"""Snaps and containers keep their namespaces on private mounts."""
_FLAGS = frozenset({"ro", "noexec"})


class MountWatch:
    """Create it before the server.  Its descriptor is readable when `take_change` would return True."""

    def __init__(self) -> None:
        self._mountinfo = open_own_mountinfo()
        self._events = select.epoll()
        self._events.register(self._mountinfo, select.EPOLLIN | select.EPOLLET)  # it is always readable
        self.take_change()
        self._at_first = _exported("self")

    def fileno(self) -> int:
        """For an event loop."""
        return self._events.fileno()

    def take_change(self) -> bool:
        """Whether a mount has changed since the last call."""
        return bool(self._events.poll(0))

    def has_missed_any(self, server: int) -> bool:
        """Whether the server with this PID lacks a new mount or flag, or still has an old one.  Raises OSError."""
        mounts = _exported("self")
        return bool((mounts ^ self._at_first) & (mounts ^ _exported(server)))

    def close(self) -> None:
        """Idempotent."""
        self._events.close()
        self._mountinfo.close()


def _exported(task: int | str) -> set[tuple[str, int, str, frozenset[str]]]:
    mounts = (one for one in read_mounts(task) if one.kind not in _IGNORED_TYPES)
    served = (one for one in mounts if not one.point.startswith(_HOSTS_OWN))
    return {(one.point, one.device, one.root, _FLAGS.intersection(one.options)) for one in served}
