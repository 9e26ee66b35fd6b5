"""Brings a job home before it writes to a database that another process has open.

A database's locks are polled, and nothing queues its users.  Away, each step of a transaction takes a round trip, so
the job would rarely find the database free, and would then keep the others out until they give up.  For a reader that
finds it locked, see migrated.mfs.server.locks.
"""

import asyncio
import os
from typing import Final

from migrated.core.file_locks import WRITE, LockTarget
from migrated.linux.clock import now
from migrated.linux.seccomp_notify import InterceptedCall
from migrated.probe.file_users import is_used_outside
from migrated.probe.other_holders import identity
from migrated.resources.interface.home import Home
from migrated.resources.locks.unnamed_locks import is_for_database, target_of, type_of
from migrated.wire.recall_messages import RecallWanted
from omprotocol.bounded_dict import BoundedDict

_TRUSTED_S: Final = 1.0
"""For how long home's answer holds.  It searches all processes, and programs wait 5 s or so for a database."""
_DATABASES_MAX: Final = 256


class DatabaseWrites:
    """The guest shim's side."""

    def __init__(self) -> None:
        self._allowed_at_s: BoundedDict[int, float] = BoundedDict(_DATABASES_MAX)

    def to_be_judged(self, call: InterceptedCall) -> LockTarget | None:
        """The database for which this F_SETLK takes a write lock, unless home has just allowed that.

        Raises OSError, OverflowError for bad arguments.
        """
        if type_of(call) != WRITE or not is_for_database(call) or (target := target_of(call)) is None:
            return None
        return None if now() < self._allowed_at_s.get(target.inode, -_TRUSTED_S) + _TRUSTED_S else target

    def allow(self, database: LockTarget) -> None:
        """Home has let the tree write to it on the host."""
        self._allowed_at_s[database.inode] = now()


class DatabaseJudge:
    """Home's side."""

    def __init__(self, home: Home) -> None:
        self._home = home

    async def allows(self, wanted: RecallWanted) -> bool:
        path = b"" if wanted.lock is None else wanted.lock.path
        file = identity(f"/proc/{self._home.pid}/root{os.fsdecode(path)}")
        return not await asyncio.to_thread(is_used_outside, {file: True}, self._home.own_pids())

    def recall_failed(self, wanted: RecallWanted) -> None:
        """The file server takes the lock."""
