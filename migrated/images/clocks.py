"""CLOCK_MONOTONIC and CLOCK_BOOTTIME of a restored process: home's, which went on while it was frozen.

CRIU has them go on from where they were at the dump: a process would lose a tenth of a second at every move, and a day
has a thousand tenths.  Works on images only.  Field numbers are those of criu 4.2.1, images/timens.proto.
"""

from __future__ import annotations

import time
from functools import partial

from migrated.images.codec import images_of, numbers_of, replace_bytes, rewrite, set_varints

_CLOCKS = ((1, time.CLOCK_MONOTONIC), (2, time.CLOCK_BOOTTIME))
_SECONDS, _FRACTION = 1, 2
_SECOND_NS = 10**9
_LONGEST_MOVE_NS = 3600 * _SECOND_NS
"""What is further ahead was never home's clock, but that of a time namespace."""


def go_on(images_dir: str, ahead_ns: tuple[int, int]) -> None:
    """Set both clocks in the images to what they would be now, never back.  To be called just before the restore.

    `ahead_ns`: how far home's clocks are ahead of this node's.  Raises ValueError, OSError.
    """
    now = {field: time.clock_gettime_ns(clock) + ahead for (field, clock), ahead in zip(_CLOCKS, ahead_ns, strict=True)}

    def moved_on(entry: bytes) -> bytes:
        for field, now_ns in now.items():
            entry = replace_bytes(entry, field, partial(_at_least, now_ns))
        return entry

    for image in images_of(images_dir, "timens-"):
        rewrite(image, moved_on)


def _at_least(now_ns: int, clock: bytes) -> bytes:
    values = numbers_of(clock)
    then_ns = values.get(_SECONDS, 0) * _SECOND_NS + values.get(_FRACTION, 0)
    if not 0 < now_ns - then_ns < _LONGEST_MOVE_NS:
        return clock
    return set_varints(clock, dict(zip((_SECONDS, _FRACTION), divmod(now_ns, _SECOND_NS), strict=True)))
