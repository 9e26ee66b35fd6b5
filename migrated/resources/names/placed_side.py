"""The names of a placed process."""

from __future__ import annotations

import asyncio
from typing import Final

from migrated.resources.names.guest_side import GuestNames

_FIRST_REPORT_S: Final = 2.0


class PlacedNames(GuestNames):
    async def run(self) -> None:
        await asyncio.sleep(_FIRST_REPORT_S)  # most jobs have ended by then
        await super().run()
