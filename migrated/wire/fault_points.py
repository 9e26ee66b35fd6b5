"""Fault points: named steps of a move at which a test can hold a shim, to inject a fault exactly there.

They are off unless the run directory contains `fault-points`, which only root can create and openMosix never does.  A
shim that reaches step S while the file `fault-points/S` exists writes its PID into `S.reached`, and waits until S is
removed, for at most HOLD_LIMIT_S.  Meanwhile the test can kill processes, cut links or send signals.
A step that asks `is_failing` fails while the file `S.fails` exists.
"""

import asyncio
import os
import time
from pathlib import Path

from omprotocol.atomic_file import replace_file

HOLD_LIMIT_S = 90.0
_DIRECTORY = "fault-points"
_POLL_S = 0.01


async def fault_point(run_dir: str | Path, step: str) -> None:
    """Wait here while a test holds `step`.  The shim's event loop keeps running."""
    hold_file = _reach(run_dir, step)
    if hold_file is None:
        return
    deadline = time.monotonic() + HOLD_LIMIT_S
    while hold_file.exists() and time.monotonic() < deadline:
        await asyncio.sleep(_POLL_S)


def fault_point_blocking(run_dir: str | Path, step: str) -> None:
    """Like `fault_point`, for code that runs outside an event loop."""
    hold_file = _reach(run_dir, step)
    if hold_file is None:
        return
    deadline = time.monotonic() + HOLD_LIMIT_S
    while hold_file.exists() and time.monotonic() < deadline:
        time.sleep(_POLL_S)


def is_failing(run_dir: str | Path, step: str) -> bool:
    """Whether a test wants `step` to fail."""
    return os.path.exists(f"{run_dir}/{_DIRECTORY}/{step}.fails")


def _reach(run_dir: str | Path, step: str) -> Path | None:
    path = f"{run_dir}/{_DIRECTORY}/{step}"
    if not os.path.exists(path):
        return None
    hold_file = Path(path)
    replace_file(hold_file.with_suffix(".reached"), str(os.getpid()).encode(), sync=False)
    return hold_file
