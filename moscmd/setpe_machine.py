"""The earlier name of `omprotocol.this_machine`, for programs that import it."""

from omprotocol.this_machine import find_own, own_addresses, resolve

__all__ = ["find_own", "own_addresses", "resolve"]
