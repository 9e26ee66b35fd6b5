"""The resource kind for file locks.  A lock is never released in a move: one that cannot hand it over waits or fails.

The deputies keep the locks that the tree had at home, and take most new record locks.  The other locks that it takes
while away are held by its file server.

F_OFD_SETLK causes a recall, because the next move would make the process the lock's owner.  A process that takes an
flock(2) while away cannot move on to another host while it holds the lock, if the file is deleted or it has the
file open twice.
"""

from migrated.resources.interface.resource import Resource
from migrated.resources.interface.standing_site import per_job
from migrated.resources.locks.guest_side import GuestLocks
from migrated.resources.locks.home_side import (
    HomeFileLocks,
)
from migrated.resources.locks.placed_home import PlacerLocks
from migrated.resources.locks.placed_host import PlacedLocks

LOCKS = Resource("locks", home=HomeFileLocks, guest=GuestLocks, placer=[PlacerLocks], placed=per_job(PlacedLocks))
