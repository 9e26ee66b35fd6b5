"""Cuts off the jobs that involve a machine which has been shut out: its guests here, and our processes there."""

import asyncio
import contextlib
import logging
import os
import signal
from pathlib import Path
from typing import Final

import msgspec

from migrated.daemon.outdated_shims import home_directories
from migrated.jail.guest_records import GuestRecord, known_guests
from migrated.wire.placed_records import STANDING, ShimRecord, living_shims
from migrated.wire.request_socket import send_request
from migrated.wire.requests import NoResult, ShutOutRequest
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
_ANSWER_S: Final = scaled(10.0)


async def cut_off(run_dir: Path, request: ShutOutRequest) -> None:
    """Return when every shim has been told, or killed.  Idempotent."""
    shims: list[GuestRecord | ShimRecord] = [*known_guests(run_dir)]
    for shim in shims + [record for _, record in living_shims(run_dir / STANDING)]:
        if request.covers(shim.home, shim.home_id):
            _log.warning("guest.home_shut_out", extra={"home": shim.home, "shim_pid": shim.shim_pid})
            _kill(shim.shim_pid)
    await asyncio.gather(*(_tell(directory, request) for directory in home_directories(run_dir)))


async def _tell(directory: Path, request: ShutOutRequest) -> None:
    """Keeps trying for as long as the shim lives, since it may be busy with a move."""
    while True:
        try:
            async with asyncio.timeout(_ANSWER_S):
                if (answer := await send_request(directory, request, NoResult)) is not None:
                    answer.value()
                return
        except (MosixError, TimeoutError, ValueError, msgspec.ValidationError) as error:
            _log.warning("shim.not_cut_off", extra={"directory": str(directory), "why": str(error) or "no answer"})
            await asyncio.sleep(_ANSWER_S)


def _kill(pid: int) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, signal.SIGKILL)
