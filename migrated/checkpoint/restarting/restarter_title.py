"""How a restarter is recognised, and how it tells later saves when its job first began."""

import contextlib
import re
from typing import Final

from migrated.linux.process_title import PREFIX, set_title
from migrated.linux.procfs import innermost_id, read_proc
from migrated.probe.status import parent_of, read_comm

ROLE: Final = "restart"
_BEGAN: Final = "for a job of @"


def is_restarter_as_init(pid: int) -> bool:
    """Whether this is a restarter with a PID namespace of its own.

    Anyone can take the name, but can make such a namespace only along with a user namespace.  Raises OSError.
    """
    return pid > 1 and innermost_id(pid) == 1 and read_comm(pid) == (PREFIX + ROLE).encode()


def show_first_start(began_s: float) -> None:
    """Put that time into this restarter's title."""
    set_title(ROLE, f"{_BEGAN}{began_s:.2f}")


def first_start_s(pid: int) -> float | None:
    """When the job `pid` first began; None unless it has been restarted.  Raises ProcessGone."""
    with contextlib.suppress(OSError):  # its parent is hidden from the user, and so is no restarter
        if title := re.match(rf"{PREFIX}{ROLE} {_BEGAN}(\d+\.\d+)".encode(), read_proc(parent_of(pid), "cmdline")):
            return float(title[1])
    return None
