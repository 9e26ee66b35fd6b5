"""What has become of a family since it was frozen, put into the images of it: CRIU writes it as it found it."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from migrated.images.syscall_restart import end_connects, go_on_waiting
from migrated.images.tcp import close_refused, end_connections
from migrated.probe.finished_connects import made_connections
from migrated.probe.timed_waits import Wait
from migrated.resources.inet.refused_connects import refused_sockets
from migrated.resources.inet.unread import last_words


def bring_up_to_date(images: Path, family: Sequence[int], waits: Sequence[Wait]) -> None:
    """`family`: its processes, which are still frozen.  Raises ValueError, OSError."""
    go_on_waiting(str(images), waits)
    end_connections(str(images), last_words(family))
    close_refused(str(images), refused_sockets(family))
    end_connects(str(images), made_connections(family))
