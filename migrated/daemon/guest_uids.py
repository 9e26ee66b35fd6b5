"""Decides under which uid this node runs a guest: a private one (linux/private_uid.py), its own, or none.

Root's jobs keep their uid.  So do those of declared accounts on a node that cannot give private uids.  The functions
block on the name service.
"""

import contextlib
import secrets
from collections.abc import Collection
from pathlib import Path
from typing import Final

from migrated.core.same_people import SamePeople, is_same_person
from migrated.linux.credentials import account_name
from migrated.linux.user_namespace import why_unavailable

PRIVATE_UIDS: Final = range(0x7F00_0000, 0x7FFE_0000)
"""Above the default ranges of useradd, SSSD and systemd's containers, and still positive as a C int."""
_TRIES: Final = 8
_DELEGATIONS: Final = Path("/etc/subuid")


class NoUidForGuest(Exception):
    """The message says why a node cannot run a user's process, and what to do."""


def uid_for_guest(users: Collection[tuple[int, str]], node: int, declared: SamePeople) -> int:
    """The private uid for a new jail on `node`, or 0 if its guests keep their own.  Raises NoUidForGuest.

    `users`: the guest's uids, each with its name at home.  `declared`: this node's `same_people`.
    """
    if len(names := dict(users)) != 1:
        raise NoUidForGuest("it has several uids, which no guest can have")
    ((uid, name),) = names.items()
    if uid == 0:
        return 0
    if not (why := why_unavailable()) and (private_uid := _unused_uid(uid)):
        return private_uid
    if is_same_person(declared, name, account_name(uid)):
        return 0
    why = why or f"has given the uids from {PRIVATE_UIDS.start} to its own accounts"
    raise NoUidForGuest(
        f"node {node} {why}, so it has no private uid for a guest, and takes only declared accounts; "
        f"change that, or declare {name or f'the user of uid {uid}'} in its [accounts] same_people"
    )


def _unused_uid(own: int) -> int:
    """One that no account has or may map; 0 if none is found.  Such an account could become root through the jail.

    Two jails may draw the same one.  That is harmless, since neither sees the other's processes or files.
    """
    delegated = _delegated()
    for _ in range(_TRIES):
        uid = secrets.choice(PRIVATE_UIDS)
        if uid != own and not any(uid in one for one in delegated) and not account_name(uid):
            return uid
    return 0


def _delegated() -> list[range]:
    """The ranges of subuid(5)."""
    found = []
    with contextlib.suppress(FileNotFoundError):
        for line in _DELEGATIONS.read_bytes().splitlines():
            with contextlib.suppress(ValueError):  # newuidmap(1) skips such a line too
                first, count = (int(word, 0) for word in line.split(b":")[1:])
                found.append(range(first, first + count))
    return found
