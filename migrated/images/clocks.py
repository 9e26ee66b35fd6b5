"""Give a restored process the CLOCK_MONOTONIC and CLOCK_BOOTTIME of its home node, which ran on while it was frozen.

CRIU resumes both clocks from their values at the dump.  A process would lose about a tenth of a second at every move,
and these losses would add up.
"""

import time

from migrated.images.image import edit, images_of
from migrated.images.messages import Entry

_SECOND_NS = 10**9
_LONGEST_MOVE_NS = 3600 * _SECOND_NS
"""A clock that lags by more was never that of the home node, but that of a time namespace."""


def advance_clocks(images_dir: str, ahead_ns: tuple[int, int]) -> None:
    """Advance both clocks in the images to the present; never set them back.  Call this just before the restore.

    `ahead_ns`: how far the home node's clocks are ahead of this node's.  Raises ValueError, OSError.
    """
    monotonic_ns = time.clock_gettime_ns(time.CLOCK_MONOTONIC) + ahead_ns[0]
    boottime_ns = time.clock_gettime_ns(time.CLOCK_BOOTTIME) + ahead_ns[1]
    for path in images_of(images_dir, "timens-"):
        with edit(path) as namespaces:
            for namespace in namespaces:
                _advance(namespace.monotonic, monotonic_ns)
                _advance(namespace.boottime, boottime_ns)


def _advance(clock: Entry, now_ns: int) -> None:
    if 0 < now_ns - (clock.tv_sec * _SECOND_NS + clock.tv_nsec) < _LONGEST_MOVE_NS:
        clock.tv_sec, clock.tv_nsec = divmod(now_ns, _SECOND_NS)
