"""Tells home that the execve(2) of a placed job can no longer fail.  Home asks only for jobs that need this known."""

import asyncio
import contextlib
from typing import Final

from migrated.core.errors import ProcessGone
from migrated.guest.state import GuestState
from migrated.probe.status import stat_fields
from migrated.wire.messages import Running

_PF_FORKNOEXEC: Final = 0x40
"""The kernel clears this flag at the point from which execve(2) does not return."""
_FIRST_PAUSE_S, _LONGEST_PAUSE_S = 0.002, 0.05


def is_running(body: int) -> bool:
    """Whether the body has left the spawner's code, or has ended."""
    try:
        return not stat_fields(body).flags & _PF_FORKNOEXEC
    except ProcessGone, OSError:
        return True


async def until_running(body: int) -> None:
    """Return once the body has left the spawner's code.  Raises ProcessGone, OSError."""
    pause_s = _FIRST_PAUSE_S
    while stat_fields(body).flags & _PF_FORKNOEXEC:
        await asyncio.sleep(pause_s)
        pause_s = min(2 * pause_s, _LONGEST_PAUSE_S)


async def report_running(guest: GuestState) -> None:
    """Send Running then.  If the body ends first, home hears of that instead."""
    with contextlib.suppress(ProcessGone, OSError):
        await until_running(guest.body)
        guest.link.post(Running())
