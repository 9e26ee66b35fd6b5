"""Lets a command make sure that it runs on its home node, whose /proc and daemon know its caller.

The command calls getsid(2) with a PID that cannot exist. At home that fails at once with ESRCH. In a jail the call is
held while the process is brought home, and fails with EREMOTE if that is not possible (docs/dev/returning-home.md).
"""

import errno
import functools
import os

from omprotocol.errors import MosixError
from omprotocol.home_marker import MARKER_PID


class NotAtHome(MosixError):
    """The command was started by a migrated process that cannot be brought home."""

    def __init__(self) -> None:
        super().__init__(
            "not-at-home",
            "It was started by a process that runs on another node and could not be brought home; "
            "`migrate PID home` at home says why.",
        )


@functools.cache
def come_home() -> bool:
    """Have this process brought home if it is away, and return whether it is at home.  Tries only once."""
    while True:
        try:
            os.getsid(MARKER_PID)
        except InterruptedError:
            continue
        except OSError as error:
            return error.errno != errno.EREMOTE
        return True


def require_home() -> None:
    """As `come_home`, but raises NotAtHome."""
    if not come_home():
        raise NotAtHome
