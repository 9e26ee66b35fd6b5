"""The placer's sides of the resource kinds."""

from migrated.registry.table import PLACER_SIDES

__all__ = ["PLACER_SIDES"]
