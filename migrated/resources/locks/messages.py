"""What the home shim tells a local guest's shim about locks."""

from __future__ import annotations

from migrated.core.file_locks import FileLock
from migrated.wire.messages import Prepare, Section


class LocksAtHome(Section):
    """`record_locks`: each lock, and the descriptor of the home shim, PID `lock_holder`, that holds it."""

    carriers = (Prepare,)
    lock_holder: int = 0
    record_locks: list[tuple[FileLock, int]] = []
