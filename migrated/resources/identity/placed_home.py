"""The identity of files in the placer.  Home's numbers are sent once for each standing jail."""

import functools
from pathlib import Path

from migrated.probe.mounts import mount_changes
from migrated.resources.identity.home_side import HomeIdentity
from migrated.resources.identity.identities import describe_home
from migrated.resources.identity.messages import HomeNumbers
from migrated.resources.interface.home_side import Move
from migrated.resources.interface.placed_home import PlacerSide
from migrated.wire.messages import Prepare


class PlacerIdentity(PlacerSide, HomeIdentity):
    @classmethod
    def describe_jail(cls, prepare: Prepare, run_dir: Path) -> None:
        mount_changes()
        prepare.add(describe_home(run_dir))

    def describe(self, prepare: Prepare, move: Move) -> None:
        """A new program has seen no numbers yet.  It needs only what has changed since its jail was described."""
        if changes := mount_changes():
            prepare.add(_restricted_after(changes, self.home.run_dir))


@functools.lru_cache(maxsize=1)
def _restricted_after(changes: int, run_dir: Path) -> HomeNumbers:
    home = describe_home(run_dir)
    return HomeNumbers(restricted=home.restricted, no_exec=home.no_exec)
