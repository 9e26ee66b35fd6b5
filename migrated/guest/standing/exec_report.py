"""Tells home that the execve(2) of a placed job can no longer fail.  Home asks only for jobs that need this known."""

from __future__ import annotations

import asyncio
import contextlib
from typing import Final

from migrated.guest.state import GuestState
from migrated.probe.status import ProcessVanished, stat_fields
from migrated.wire.messages import Running

_FLAGS: Final = 6
_PF_FORKNOEXEC: Final = 0x40
"""The kernel clears this flag at the point from which execve(2) does not return."""
_FIRST_PAUSE_S, _LONGEST_PAUSE_S = 0.002, 0.05


async def report_running(guest: GuestState) -> None:
    """Send Running once the body has left the spawner's code.  If it ends first, home hears of that instead."""
    pause_s = _FIRST_PAUSE_S
    with contextlib.suppress(ProcessVanished, OSError):
        while int(stat_fields(guest.body)[_FLAGS]) & _PF_FORKNOEXEC:
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, _LONGEST_PAUSE_S)
        guest.link.post(Running())
