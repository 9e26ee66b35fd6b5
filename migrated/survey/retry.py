"""Repeats a survey until it is reliable: while a tree starts programs, reasons to refuse it come and go."""

import asyncio
import time
from collections.abc import Callable, Sequence

import msgspec

from migrated.core.errors import ProcessGone
from migrated.core.reasons.staying import Why
from migrated.probe.sockets.fds_in_flight import IN_FLIGHT, in_flight_reason
from migrated.probe.sockets.state import ABOUT_TO_LISTEN, CONNECT_IN_PROGRESS
from migrated.probe.status import stat_fields
from migrated.probe.tree import Survey
from migrated.survey.check import survey
from migrated.survey.root_access import denied_reasons, served_paths
from omprotocol.errors import MosixError
from omprotocol.reason import Reason
from omprotocol.timeouts import scaled

_TRIES = 20
_RETRIES_CPU_S = 0.5
"""No further try begins after so much CPU time.  One survey of a tree with thousands of mappings can take as long."""
_SERVER_S = scaled(10.0)
_PAUSE_S = 0.05
_END_S, _END_PAUSE_S = 1.0, 0.01
_PERHAPS_ENDED = ("link-lost", "dump-failed", "guest-failed", "files-lost", "no-such-process")
SETTLING_S = scaled(1.0)
"""How long a move waits for a state that may or may not settle."""
_SETTLE_TRIES, _SETTLE_PAUSE_S = 20, 0.001


async def survey_with_retries(pid: int) -> Survey:
    """Like `survey`, but if the process has children or a socket being set up, reasons must persist for a second.

    A refused process without children is surveyed twice, since it may have been forking.  This also checks root's
    access on network file systems, which can block and so is not part of `survey`.  Raises ProcessGone.
    """
    found = survey(pid, for_move=True)
    alone, until_cpu_s = 0, time.thread_time() + _RETRIES_CPU_S
    for _ in range(_TRIES):
        alone += not (found.members or found.zombies or {CONNECT_IN_PROGRESS, ABOUT_TO_LISTEN} & set(found.reasons))
        if not found.reasons or alone > 1 or time.thread_time() > until_cpu_s:
            break
        await asyncio.sleep(_PAUSE_S)
        found = survey(pid, for_move=True)
    if found.reasons:
        return found
    return msgspec.structs.replace(found, reasons=await _in_flight_reasons(found) or await _root_reasons(found))


async def _in_flight_reasons(found: Survey) -> list[Reason]:
    for _ in range(_TRIES):
        if not in_flight_reason(one.facts.pid for one in found.all_processes):
            return []
        await asyncio.sleep(_PAUSE_S)
    return [IN_FLIGHT]


async def _root_reasons(found: Survey) -> list[Reason]:
    if not (paths := served_paths(found)):
        return []
    try:
        return await asyncio.wait_for(asyncio.to_thread(denied_reasons, paths), _SERVER_S)
    except TimeoutError:
        return [Why.SERVER_SILENT()]


async def until_settled(is_unsettled: Callable[[Sequence[int]], bool], tree_pids: Sequence[int]) -> None:
    """Wait until `is_unsettled` is false for these processes, but only for some milliseconds."""
    for _ in range(_SETTLE_TRIES):
        await asyncio.sleep(_SETTLE_PAUSE_S)
        if not is_unsettled(tree_pids):
            return


async def has_ended_for(error: MosixError, pid: int) -> bool:
    """Whether the process whose move failed with `error` has ended.

    Waits briefly after errors that an exit can cause, since they may be reported before the exit is visible.
    """
    end = time.monotonic() + (_END_S if error.code in _PERHAPS_ENDED else 0.0)
    while not (ended := _has_ended(pid)) and time.monotonic() < end:
        await asyncio.sleep(_END_PAUSE_S)
    return ended


def _has_ended(pid: int) -> bool:
    try:
        fields = stat_fields(pid)
        return fields.state in "ZX" and fields.num_threads <= 1  # otherwise only its main thread has ended
    except ProcessGone, OSError:
        return True
