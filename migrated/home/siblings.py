"""Finds a sibling on the target node, from which a worker can get the pages that both have from their parent.

If there is none yet, one worker goes first, and the others wait for it while they run on at home.
"""

import asyncio
import contextlib
import fcntl
import os
from collections.abc import AsyncIterator
from typing import Final

from migrated.core.commit_states import State
from migrated.core.file_locks import NONE, OFD_SETLK, WRITE, to_kernel
from migrated.home.journal import Journal
from migrated.home.state import HomeState
from migrated.linux.clock import now
from migrated.probe.status import children_or_empty

_WAIT_S: Final = 15.0
"""Half of the time for which a node keeps a reservation."""
_POLL_S: Final = 0.02
_LOCK_FILE: Final = "siblings.lock"
"""Has one byte for each parent and node, which the first worker locks during its move."""


@contextlib.asynccontextmanager
async def sibling_on(node: int, home: HomeState) -> AsyncIterator[int]:
    """Around a move out.  Yields the PID of a sibling that runs on `node`, or 0.  Raises MosixError, OSError."""
    parent, journal = home.tree.facts.ppid, Journal(home.journal.directory)
    byte = parent << 32 | node
    fd = os.open(home.run_dir / _LOCK_FILE, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)

    def find() -> int:
        records = filter(None, map(journal.read, children_or_empty(parent)))
        return next((one.pid for one in records if (one.state, one.node) == (State.AWAY, node)), 0)

    def set_lock(kind: int) -> bool:
        try:
            fcntl.fcntl(fd, OFD_SETLK, to_kernel(kind, byte, byte))
        except BlockingIOError:
            return False
        return True

    try:
        deadline_s = now() + _WAIT_S
        while not set_lock(WRITE) and now() < deadline_s:
            await home.request.cancellation.during(asyncio.sleep(_POLL_S))
        if sibling := find():
            set_lock(NONE)
        yield sibling
    finally:
        set_lock(NONE)  # the shim's children have this open file too
        os.close(fd)
