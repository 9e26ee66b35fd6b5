"""Keeps trying to restore a local guest in place.  Most obstacles pass: input is read, and children end."""

from __future__ import annotations

import asyncio
import logging
from typing import Final

from migrated.home.recalls import request_return
from migrated.home.state import HomeState
from migrated.linux.clock import now
from migrated.memory.node_memory import free_bytes

_log = logging.getLogger(__name__)
_FIRST_WAIT_S, _LONGEST_WAIT_S = 3.0, 60.0
_TIME_SHARE: Final = 0.02
"""The part of its time for which failed attempts may stop a tree."""


async def retry_in_place(home: HomeState, moving: asyncio.Lock) -> None:
    """Make attempts for as long as the tree's present stay is that of a local guest.  `moving` is held during moves."""
    session, wait_s, spent_s = home.session, _FIRST_WAIT_S, 0.0
    while session is not None and not session.has_file_server:
        await asyncio.sleep(max(wait_s, spent_s / _TIME_SHARE))
        await home.at(f"home-retrying-{home.pid}")
        async with moving:
            if home.session is not session or not home.is_away:
                return
        began_s = now()
        has_room = home.description.usage.tree_bytes < free_bytes()  # both copies are on this node
        if has_room and (failure := await request_return(home)) is not None:
            _log.debug("home.still_local_guest", extra={"pid": home.pid, "why": failure.message})
        wait_s, spent_s = min(2 * wait_s, _LONGEST_WAIT_S), now() - began_s
