"""The names of a placed job.  A held process shows those of its first program; the usual deputy follows the body."""

from __future__ import annotations

from migrated.resources.interface.placer_side import PlacerSide
from migrated.resources.names.home_side import HomeNames


class PlacerNames(PlacerSide, HomeNames):
    """Keeps the latest names until there is a deputy."""
