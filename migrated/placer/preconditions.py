"""Checks that a placed job could be recalled.  Unlike an ordinary guest, it cannot fall back to a local guest."""

from __future__ import annotations

import contextlib
import os
from functools import partial
from typing import Final

from migrated.catch.description import JobOwner
from migrated.inplace.replace_exe import allows_user_namespaces
from migrated.linux import syscalls
from migrated.linux.fork_child import fork_child
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

_CLONE_NEWUSER: Final = 0x1000_0000
_TIMEOUT_S: Final = scaled(5.0)


async def check_can_return(owner: JobOwner) -> None:
    """Raises MosixError unless a deputy of `owner` can become another program (`migrated.inplace.replace_exe`)."""
    if owner.uid == 0 and syscalls.has_capability(syscalls.CAP_SYS_ADMIN, os.getpid()):
        return
    child = fork_child("placer", set(), partial(_try_user_namespace, owner))
    with contextlib.suppress(TimeoutError):
        await child.wait(_TIMEOUT_S)
    child.kill()
    if child.status != 0 or not allows_user_namespaces():
        text = f"User {owner.uid} may not create a user namespace, which a placed process needs in order to come home"
        raise MosixError("no-user-namespace", f"{text}; this user's programs start at home.", 255)


def _try_user_namespace(owner: JobOwner) -> int:
    try:
        os.setresgid(owner.gid, owner.gid, owner.gid)
        os.setresuid(owner.uid, owner.uid, owner.uid)
        syscalls.unshare(_CLONE_NEWUSER)
    except OSError:
        return 1
    return 0
