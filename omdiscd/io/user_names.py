"""Looks up users in the name service."""

import pwd

from omprotocol.process_rows import FIRST_ORDINARY_UID

_NOBODY = 65534


def uid_of(user: str | int) -> int | None:
    """The uid for a login name or a number; None if there is no such name. Blocks on the name service."""
    if isinstance(user, int) or user.isdecimal():
        return int(user)
    try:
        return pwd.getpwnam(user).pw_uid
    except KeyError, ValueError:
        return None


def ordinary_users() -> list[tuple[int, str]]:
    """The uid and name of each ordinary account. Blocks on the name service."""
    return [(entry.pw_uid, entry.pw_name) for entry in ordinary_accounts()]


def ordinary_accounts() -> list[pwd.struct_passwd]:
    """The accounts of people. Blocks on the name service."""
    return [entry for entry in pwd.getpwall() if entry.pw_uid >= FIRST_ORDINARY_UID and entry.pw_uid != _NOBODY]
