"""Keeps the released names of this package working."""

from migrated import aliases
from omprotocol.alias_finder import AliasFinder


def install() -> None:
    """Put the import hook for the tables in aliases.py before the standard finders."""
    AliasFinder("migrated", aliases).install()
