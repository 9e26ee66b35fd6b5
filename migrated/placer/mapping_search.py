"""Searches home for files that are mapped for writing, when a job starts or a server asks.  See `MappedForWriting`."""

import asyncio
import contextlib
import time
from typing import Final

from migrated.mfs.server.standing.mapped_files import MappedForWriting
from migrated.probe.file_users import FileKey, mapped_for_writing
from migrated.probe.job_limits import own_processor_share

_PAUSE_S: Final = 2.0
_SHARE: Final = 0.005
"""The pause is longer if the searches would take more than this part of a processor, or of a smaller quota."""


class MappingSearch:
    """Set `is_wanted` whenever a job starts."""

    def __init__(self) -> None:
        self.result = MappedForWriting()
        self.is_wanted = asyncio.Event()

    async def run(self) -> None:
        """Search at once, and then when wanted, until cancelled."""
        while True:
            self.is_wanted.clear()
            began_ns = time.time_ns()
            files, cpu_s = await asyncio.to_thread(_search)
            self.result.publish(files, began_ns)
            await asyncio.sleep(max(_PAUSE_S, cpu_s / _SHARE / own_processor_share()))
            while not (self.result.takes_want() or self.is_wanted.is_set()):
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(self.is_wanted.wait(), _PAUSE_S)


def _search() -> tuple[set[FileKey], float]:
    began_s = time.thread_time()
    return mapped_for_writing(), time.thread_time() - began_s
