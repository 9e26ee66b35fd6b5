"""Tells each placed job about home's mounts, once they may differ from those that its standing jail was told of."""

import functools
import os
from pathlib import Path

from migrated.probe.mounts import kinds_of_mounts, mount_changes
from migrated.resources.files.fstatfs_emulation import mount_facts
from migrated.resources.files.messages import LaterMounts
from migrated.resources.interface.home_side import Move
from migrated.resources.interface.placed_home import PlacerSide
from migrated.wire.messages import Prepare


class PlacerMounts(PlacerSide):
    @classmethod
    def describe_jail(cls, prepare: Prepare, run_dir: Path) -> None:
        mount_changes()

    def describe(self, prepare: Prepare, move: Move) -> None:
        if changes := mount_changes():
            prepare.add(_mounts_after(changes))


@functools.lru_cache(maxsize=1)
def _mounts_after(changes: int) -> LaterMounts:
    return LaterMounts((kinds_of_mounts(os.getpid()), mount_facts()))
