"""The identity of files in the placer.  Home's numbers are sent once for each standing jail."""

from __future__ import annotations

from pathlib import Path

from migrated.resources.identity.home_side import HomeIdentity
from migrated.resources.identity.identities import describe_home
from migrated.resources.interface.home_side import Move
from migrated.resources.interface.placer_side import PlacerSide
from migrated.wire.messages import Prepare


class PlacerIdentity(PlacerSide, HomeIdentity):
    @classmethod
    def describe_jail(cls, prepare: Prepare, run_dir: Path) -> None:
        prepare.add(describe_home(run_dir))

    def describe(self, prepare: Prepare, move: Move) -> None:
        """A new program has seen no numbers yet."""
