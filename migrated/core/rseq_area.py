"""The layout of a thread's area for restartable sequences: struct rseq in include/uapi/linux/rseq.h."""

from typing import Final

ORIGINAL_BYTES: Final = 32
"""Its size before it could grow.  A larger area has no further fields so far."""
CRITICAL_SECTION_OFFSET: Final = 8
FLAGS_OFFSET: Final = 16
NO_FLAGS: Final = bytes(4)
