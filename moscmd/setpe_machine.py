"""Compatibility alias for `omprotocol.this_machine`."""

from omprotocol.this_machine import find_own, own_addresses, resolve

__all__ = ["find_own", "own_addresses", "resolve"]
