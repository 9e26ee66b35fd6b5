"""The sections that carry device and inode numbers.  Pure."""

from migrated.core.devices import FileIdentity
from migrated.wire.messages import Prepare, Section


class HomeNumbers(Section):
    """Home's numbers for "/" and for the `places` that a jail does not get from MFS."""

    carriers = (Prepare,)
    places: dict[str, FileIdentity] = {}
    restricted: tuple[int, int] = (0, 0)
    """The devices that have a read-only mount, and those with a noexec one, as bits by minor number modulo 64."""
    no_exec: dict[str, bool] = {}
    """The mount points that are noexec or lie below one that is, and whether they are."""


class UnhookedCode(Section):
    """See `JailNeeds`."""

    carriers = (Prepare,)
    has_unhooked_code: bool = False
