"""Which signals could end a job right after its recovery.  It could then not repeat the work that was undone.  Pure.

SIGHUP, SIGINT, SIGQUIT and SIGTERM count even if they have a handler, since such a handler usually exits.
"""

import enum
from typing import Final

from migrated.core.reasons.losing import WhyLost
from omprotocol.reason import Reason

_SIGKILL: Final = 9
_REQUESTS_TO_END: Final = frozenset({1, 2, 3, 15})
"""SIGHUP, SIGINT, SIGQUIT and SIGTERM.  A program that handles one of these usually cleans up and exits."""
_SURVIVED: Final = frozenset({*range(17, 24), 28})
"""SIGCHLD, SIGCONT, the four that stop a process, SIGURG and SIGWINCH."""


class Disposition(enum.Enum):
    """What a process does with a signal.  One that all its threads block counts as handled."""

    DEFAULT = enum.auto()
    IGNORED = enum.auto()
    HANDLED = enum.auto()


def may_end(signo: int, disposition: Disposition) -> bool:
    """Whether a process is likely to end of this signal."""
    if disposition is Disposition.HANDLED:
        return signo in _REQUESTS_TO_END
    return disposition is Disposition.DEFAULT and signo not in _SURVIVED


def fatal_signal(why_lost: Reason) -> int:
    """The signal of which a job dies that was not recovered for this reason."""
    is_signalled = why_lost.code == WhyLost.RECOVERY_ENDED_BY_SIGNAL.code
    return int(why_lost.details["signo"]) if is_signalled else _SIGKILL
