"""The modes of a file server, and the few values that go with one. Plain data."""

import enum
from dataclasses import dataclass

from migrated.mfs.protocol.fuse_constants import ROOT_ID


class ServerMode(enum.Enum):
    """What a file server guarantees to the processes on the host."""

    PLAIN = enum.auto()
    """A write reaches home before it returns, and a change at home shows within `ServerConfig.cache_s`."""
    CLUSTER = enum.auto()
    """For /mfs: like PLAIN, but a write may reach home as late as the next fsync or close."""
    BODY = enum.auto()
    """For one moved job: each side sees the other's changes before any message that was sent after them."""
    STANDING = enum.auto()
    """For placed jobs: like BODY, and each new job sees all that has happened at home before its start."""
    COMPILER = enum.auto()
    """For a compiler jail: like STANDING, but the host's kernel opens and closes files without a request."""


@dataclass(frozen=True, slots=True)
class ServerConfig:
    """How one connection is served. Times are in seconds, sizes in bytes."""

    mode: ServerMode = ServerMode.PLAIN
    cache_s: float = 1.0
    """How long the host's kernel may cache names and attributes without a lease. With 0 it keeps no pages either."""
    heartbeat_s: float = 5.0
    """Interval of the heartbeats during a long request."""
    max_write: int = 256 << 10
    max_fds: int | None = None
    """Limit on O_PATH descriptors. None derives it from the process's limit."""
    first_id: int = ROOT_ID
    node: int = 0
    """For a mount that shows several nodes: this root's id, and the node number that makes inode numbers unique."""
    foretold: tuple[str, ...] = ()
    """The paths to prefetch (see lookup_prefetch)."""

    @property
    def writes_behind(self) -> bool:
        """Whether the proxy may acknowledge writes and closes (see write_behind and local_close)."""
        return self.mode is not ServerMode.PLAIN

    @property
    def watches(self) -> bool:
        """Whether a change at home invalidates the host's cache (see invalidation)."""
        return self.mode is ServerMode.BODY or self.is_standing

    @property
    def tags_devices(self) -> bool:
        """Whether attributes tell each file's device (see core/devices.py), which only a jail can show."""
        return self.watches

    @property
    def is_standing(self) -> bool:
        """Whether jobs keep starting on the connection (see standing/leases)."""
        return self.mode in (ServerMode.STANDING, ServerMode.COMPILER)
