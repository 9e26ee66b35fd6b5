"""The threads that this process traces only to catch SIGILL (`migrated.processors.tracer`).

Readers of /proc use these sets to see such a thread as it would be without the tracer.
"""

from typing import Final

WATCHED: Final[set[int]] = set()
GROUP_STOPPED: Final[set[int]] = set()
"""Those that are stopped by a signal.  The kernel shows their state as "t", not "T"."""
