"""The sections that carry device and inode numbers.  Pure."""

from __future__ import annotations

from migrated.core.devices import FileIdentity, KnownDevices
from migrated.wire.messages import Captured, Dumped, Prepare, Section


class HomeNumbers(Section):
    """Home's numbers for "/" and for the `places` that a jail does not get from MFS.  Empty if home knows no tags."""

    carriers = (Prepare,)
    places: dict[str, FileIdentity] = {}
    inode_fingerprints: dict[str, str] = {}
    """Sent by c3951ee9, and ignored."""
    restricted: tuple[int, int] = (0, 0)
    """The devices that have a read-only mount, and those with a noexec one, as bits by minor number modulo 64."""
    no_exec: dict[str, bool] = {}
    """The mount points that are noexec or lie below one that is, and whether they are."""


class SeenDevices(Section):
    """For a shim that knows no tags: the device numbers that the tree must go on seeing, if it walks directories."""

    carriers = (Prepare, Dumped, Captured)
    devices: KnownDevices | None = None
