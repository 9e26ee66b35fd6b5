"""Watches the processes at home that have a pipe or socket which the shim gave to a returning tree."""

import asyncio
import math
import os
from typing import Final

from migrated.linux.clock import now
from migrated.probe.blocked_reads import wanted_bytes
from migrated.probe.fds import ON_DEMAND
from migrated.probe.other_holders import descriptors_elsewhere, identity

_FIRST_PAUSE_S, _LONGEST_PAUSE_S = 0.0005, 0.05
_SEARCH_PAUSE_S: Final = 1.0
"""A search reads the descriptors of every process."""


class Holders:
    """Those of the pipe or socket `fd`, apart from this process.  It keeps no reference to the file.

    `is_on_demand`: the file stands for one that other processes read too.  It is marked, so that it stays at home.
    """

    def __init__(self, fd: int, *, is_on_demand: bool) -> None:
        self.is_on_demand = is_on_demand
        if is_on_demand:
            os.fchmod(fd, os.fstat(fd).st_mode | ON_DEMAND)
        self._link, self._file = os.readlink(f"/proc/self/fd/{fd}"), identity(f"/proc/self/fd/{fd}")
        self._found: list[tuple[int, int]] = []
        self._searched_at = -math.inf

    async def exist(self) -> bool:
        """Whether a process still has it open."""
        if not any(identity(f"/proc/{pid}/fd/{fd}") == self._file for pid, fd in self._found):
            await self._search()
        return bool(self._found)

    async def until_gone(self) -> None:
        """Wait until all have closed it."""
        while await self.exist():
            await asyncio.sleep(_LONGEST_PAUSE_S)

    async def until_waiting(self) -> int:
        """Wait until one of them waits to read or accept, and return for how many bytes."""
        pause_s = _FIRST_PAUSE_S
        while not (count := max((wanted_bytes(pid, self._file) for pid in dict(self._found)), default=0)):
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, _LONGEST_PAUSE_S)
            if now() > self._searched_at + _SEARCH_PAUSE_S:  # a new child may be waiting
                await self._search()
        return count

    async def _search(self) -> None:
        found = await asyncio.to_thread(list, descriptors_elsewhere(set(), {self._link}))
        self._found, self._searched_at = [one for _, one in found if one[0] != os.getpid()], now()
