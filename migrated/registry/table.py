"""The kinds of resource, in the order in which every hook is called.

Where the order matters:

* `launchers` first: it answers no call, and must see each fork before another kind lets that run.
* `dormant_memory` and `dormant` next: no other kind may answer a call on a placeholder.
* `counters` before `pipes` and `locks`, which would take its intercepted calls.
* `unix` before `inet`: it claims its socket pairs before `inet` judges all other sockets, and putting unix datagrams
  back can still fail a return, after which UDP datagrams would have been delivered twice.
* `anonfd` after any kind for one sort of anonymous descriptor: it judges all that are left.
* `pools` after `pipes`, whose sources it replaces, and before `files`, which must not find them in the images.
* `files` before `locks`: locks are matched to descriptors by the paths that `files` has corrected.
* `files` before `inet`: dirty pages reach home before the network stops.
"""

from typing import Final

from migrated.policies.core_dumps import CORE_DUMPS
from migrated.policies.large_forks import LARGE_FORKS
from migrated.policies.launchers import LAUNCHERS
from migrated.policies.merging import MERGING
from migrated.policies.mpi import MPI
from migrated.resources.anonfd.kind import ANONYMOUS
from migrated.resources.counters.kind import COUNTERS
from migrated.resources.cputime.kind import CPU_TIME
from migrated.resources.directories.kind import DIRECTORIES
from migrated.resources.dormant.kind import DORMANT
from migrated.resources.dormant_memory.kind import DORMANT_MEMORY
from migrated.resources.files.kind import FILES
from migrated.resources.identity.kind import IDENTITY
from migrated.resources.inet.kind import INET
from migrated.resources.inotify.kind import INOTIFY
from migrated.resources.locks.kind import LOCKS
from migrated.resources.mappings.kind import MAPPINGS
from migrated.resources.names.kind import NAMES
from migrated.resources.pipes.kind import PIPES
from migrated.resources.pools.kind import POOLS
from migrated.resources.signals.kind import SIGNALS
from migrated.resources.sysv.kind import SYSTEM_V
from migrated.resources.timers.kind import TIMERS
from migrated.resources.tty.kind import TERMINALS
from migrated.resources.unix.kind import UNIX

RESOURCES: Final = (
    LAUNCHERS,
    LARGE_FORKS,
    DORMANT_MEMORY,
    DORMANT,
    SIGNALS,
    NAMES,
    TIMERS,
    TERMINALS,
    COUNTERS,
    PIPES,
    UNIX,
    POOLS,
    FILES,
    DIRECTORIES,
    IDENTITY,
    LOCKS,
    MAPPINGS,
    INOTIFY,
    ANONYMOUS,
    INET,
    SYSTEM_V,
    CPU_TIME,
    CORE_DUMPS,
    MERGING,
    MPI,
)
NOT_FOR_COMPILERS: Final = (IDENTITY, LOCKS, MAPPINGS)
"""The kinds that have no side in a compiler jail.  It hooks no stat call, and recalls a job for a lock or a mapping."""
PLACER_SIDES: Final = tuple(side for resource in RESOURCES for side in resource.placer)
