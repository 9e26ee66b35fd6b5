"""Ends a dump that makes no progress, without harm to the processes that CRIU has seized.

A helper that is merely stopped is continued.  Otherwise CRIU must die, which a process survives only at some moments:
each thread must have its own registers, code and signal mask, or be the main thread and wait for the parasite's next
command.  The parasite then restores that thread when its socket closes.
Source: compel_execute_syscall and parasite_run in CRIU's compel/src/lib/infect.c.
"""

import asyncio
import contextlib
import logging
import os
import signal
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from migrated.core.errors import ProcessGone
from migrated.linux.procfs import read_memory, status_field
from migrated.probe.maps import read_layout, read_threads
from migrated.probe.progress import Gauge, Stalled, unless_stalled
from migrated.probe.status import read_syscall, state_of
from migrated.ptrace.parasite_pages import PARASITE
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
_WAKING_S: Final = scaled(2.0)
_STOPPING_S, _RETRY_S = 0.1, 1.0
_INJECTED_CALL: Final = b"\x0f\x05" + b"\xcc" * 6
"""What CRIU puts at the start of an executable mapping while it makes the process execute a system call."""
_RECVMSG: Final = 47
_BLOCKED_BY_CRIU: Final = (1 << 64) - 1 - sum(1 << one - 1 for one in (signal.SIGKILL, signal.SIGSTOP, signal.SIGTRAP))


async def continue_helpers(dumping: asyncio.Future[Any], helpers: Iterable[int], *gauges: Gauge) -> None:
    """Continue those of `helpers` that are stopped, and wait for the dump for as long as it then makes progress."""
    for pid in helpers:
        if state_of(pid) == "T":
            _log.warning("criu.helper_continued", extra={"pid": pid})
            _send(signal.SIGCONT, [pid])
    with contextlib.suppress(Stalled):
        async with unless_stalled(*gauges, limit_s=_WAKING_S):
            await asyncio.wait({dumping})


async def kill_when_harmless(
    dumpers: Callable[[], list[int]], tree: Sequence[int], before_kill: Callable[[], None] = lambda: None
) -> None:
    """Kill `dumpers`, which are CRIU and what could still start it, as soon as `tree` would survive that.

    Also returns if they end.  Not for a dump of TCP connections, which would stay in repair mode.
    """
    has_warned = False
    while any(state_of(pid) not in "ZX" for pid in dumpers()):
        _send(signal.SIGSTOP, workers := dumpers())
        await asyncio.sleep(_STOPPING_S)
        is_still = all(state_of(pid) != "R" for pid in workers) and workers == dumpers()
        if is_still and all(map(survives_end_of_criu, tree)):
            before_kill()
            _send(signal.SIGKILL, workers)
            break
        _send(signal.SIGCONT, workers)
        if not has_warned:
            has_warned = True
            _log.error("criu.cannot_be_ended", extra={"pid": tree[0]})
        await asyncio.sleep(_RETRY_S)
    with contextlib.suppress(Stalled):  # it cannot die
        async with unless_stalled(limit_s=_WAKING_S):
            while tracer_of(tree):
                await asyncio.sleep(_STOPPING_S)


def tracer_of(tree: Iterable[int]) -> int:
    """The CRIU that has seized these processes, or 0."""
    for pid in tree:
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            if tracer := int(status_field(pid, "TracerPid")):
                return tracer
    return 0


def survives_end_of_criu(pid: int) -> bool:
    """Whether the process would go on unchanged if the CRIU that dumps it, and that stands still, died now."""
    try:
        code = [one for one in read_layout(pid) if "x" in one.flags and not one.is_special]
        if any(_begins_with_call(pid, one.start) for one in code):
            return False
        for tid in read_threads(pid):
            call = read_syscall(tid)
            if not call.registers:  # it runs
                return False
            at = int(call.registers[-1], 16)
            if any(one.name == PARASITE and one.start <= at < one.end for one in code):
                if (tid, call.number, state_of(tid)) != (pid, _RECVMSG, "S"):
                    return False
            elif int(status_field(tid, "SigBlk"), 16) & _BLOCKED_BY_CRIU == _BLOCKED_BY_CRIU:
                return False
    except ProcessGone, FileNotFoundError, ProcessLookupError:
        return state_of(pid) in "ZX"
    return True


def _begins_with_call(pid: int, address: int) -> bool:
    with contextlib.suppress(OSError):  # then CRIU cannot have written there either
        return read_memory(pid, address, len(_INJECTED_CALL)) == _INJECTED_CALL
    return False


def _send(signo: int, pids: Iterable[int]) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signo)
