"""How a restarter is recognised."""

from __future__ import annotations

from typing import Final

from migrated.linux.process_title import PREFIX
from migrated.linux.procfs import innermost_id
from migrated.probe.status import read_comm

ROLE: Final = "restart"


def is_restarter_as_init(pid: int) -> bool:
    """Whether this is a restarter with a PID namespace of its own.

    Anyone can take the name, but can make such a namespace only along with a user namespace.  Raises OSError.
    """
    return pid > 1 and innermost_id(pid) == 1 and read_comm(pid) == (PREFIX + ROLE).encode()
