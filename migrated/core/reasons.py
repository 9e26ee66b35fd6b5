"""Reasons against a move, for people.  Pure."""

from __future__ import annotations

from collections.abc import Sequence

_SHOWN = 4
NOT_MOUNTED = "is a POSIX message queue, or was opened in another mount namespace"
"""Said of a descriptor."""


def listed(reasons: Sequence[str]) -> str:
    """All of them in one line, or the first few: a thousand sockets can be a thousand reasons."""
    more = len(reasons) - _SHOWN
    return ", ".join([*reasons[:_SHOWN], *([f"and {more} more"] if more > 0 else [])])
