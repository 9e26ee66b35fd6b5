"""Searches home for files that are mapped for writing, as long as jobs start.  See `MappedForWriting`."""

from __future__ import annotations

import asyncio
import contextlib
import os
import time
from typing import Final

from migrated.mfs.server.standing.mapped_files import MappedForWriting
from migrated.probe.file_users import FileKey, mapped_files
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
            await self.is_wanted.wait()


def _search() -> tuple[set[FileKey], float]:
    began_s, files = time.thread_time(), set()
    for pid in (int(name) for name in os.listdir("/proc") if name.isdigit()):
        with contextlib.suppress(OSError):  # it maps a file of a file system that is gone
            files |= {file for file, mapped in mapped_files([pid]).items() if mapped.is_writable}
    return files, time.thread_time() - began_s
