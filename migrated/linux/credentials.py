"""A user's ids, and acting with them in one thread."""

from __future__ import annotations

import contextlib
import pwd
from collections.abc import Iterator
from dataclasses import dataclass

from migrated.linux import syscalls


@dataclass(frozen=True, slots=True)
class Credentials:
    """The numeric user id, group id and supplementary groups with which files are accessed."""

    uid: int
    gid: int
    groups: tuple[int, ...] = ()


@contextlib.contextmanager
def acting_as(user: Credentials) -> Iterator[None]:
    """Give the calling thread alone the rights of `user` for the duration of the block.  Never await inside it."""
    if user.uid == 0:
        yield
        return
    syscalls.set_effective_ids(user.uid, user.gid, user.groups)
    try:
        yield
    finally:
        syscalls.set_effective_ids(0, 0, ())


def account_name(uid: int) -> str:
    """The account that has this uid now, or "".  Not cached, as accounts change; may block on the name service."""
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return ""
