"""The thread in which requests survey processes.  A survey may read every descriptor of this node.

One thread serves all requests in turn, because many would take the interpreter's lock from the daemon's loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final, TypeVar

from migrated.probe.shared_readings import SharedReadings

_Result = TypeVar("_Result")
_thread: Final = ThreadPoolExecutor(1, "surveys")


async def surveyed(survey: Callable[[int], _Result], pid: int, shared: SharedReadings | None = None) -> _Result:
    """The result of `survey` for the process.  Pass the same `shared` for all processes of one request."""
    run = (shared or SharedReadings()).run
    return await asyncio.get_running_loop().run_in_executor(_thread, run, partial(survey, pid))
