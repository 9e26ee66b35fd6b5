"""Looks up the users that the configuration names."""

from __future__ import annotations

import pwd


def uid_of(user: str | int) -> int | None:
    """The uid for a login name or a number; None if there is no such name. Blocks on the name service."""
    if isinstance(user, int) or user.isdecimal():
        return int(user)
    try:
        return pwd.getpwnam(user).pw_uid
    except (KeyError, ValueError):
        return None
