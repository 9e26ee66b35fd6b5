"""The resource kind for file locks.  A lock is never released in a move: one that cannot hand it over waits or fails.

The deputies keep the locks that the tree had at home.  Those that it takes while away are held by its file server.
"""

from __future__ import annotations

from migrated.resources.interface.resource import Resource
from migrated.resources.locks.home_side import (
    HomeFileLocks,
)
from migrated.resources.locks.local_guest import LocalGuestLocks

LOCKS = Resource("locks", home=HomeFileLocks, guest=LocalGuestLocks)
