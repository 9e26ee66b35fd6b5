"""Sets the kernel's id counter for one fork or new thread, so that no other process gets the id instead.

A deputy lacks the capability for `set_tid` of clone(2), so it can get a chosen id only from the counter, which the
whole machine shares.  A fork takes no lock on it, so all other processes are paused while it is set, unless the
PauseRule says otherwise.
"""

import contextlib
import fcntl
import logging
import os
import time
from collections.abc import Iterator
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Final

from migrated.inplace.machine_pause import PRIORITY_TO_RUN, MachinePause
from migrated.inplace.reserve_pids import realtime_priority
from migrated.linux.fork_with_pid import open_counter
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
_PAUSE_LIMITS_S: Final = tuple(scaled(ms / 1000) for ms in (5, 5, 10, 10, 20, 40, 80))
"""For each attempt.  A pause usually takes a millisecond, but the fork of a large process takes longer."""
ATTEMPTS_WITHOUT_PAUSE: Final = 100
_WITHOUT_PAUSES_S: Final = 60.0
"""After pauses have failed, they are not tried for so long."""
_LOCK_TIMEOUT_S, _LOCK_POLL_S = scaled(0.5), 0.002
_PID_MAX_LIMIT, _TEXT_BYTES = 1 << 22, 16
_pauses_resume_at_s = 0.0


@dataclass
class PauseRule:
    """Whether one restore may pause the machine, and how often it has.  `is_allowed`: the setting `pause_for_ids`."""

    is_allowed: bool = True
    pauses: int = 0

    @contextlib.contextmanager
    def applied(self, pid: int) -> Iterator[None]:
        """Follow this rule within the block, and log the pauses for the tree `pid` after it."""
        token = _RULE.set(self)
        try:
            yield
        finally:
            _RULE.reset(token)
            if self.pauses:
                _log.info("home.machine_paused", extra={"pid": pid, "times": self.pauses})


_RULE: ContextVar[PauseRule] = ContextVar("_RULE")


def attempts(wanted: int, forker: int) -> Iterator[contextlib.AbstractContextManager[None]]:
    """Contexts in which the stopped thread `forker` can try to create a task with the id `wanted`.

    An attempt whose pause runs out gives the task another id, and leaves `wanted` free for the next attempt.
    """
    rule = _RULE.get(PauseRule())
    if not rule.is_allowed:
        yield _counter_with_priority(wanted, forker)
    for limit_s in _PAUSE_LIMITS_S:
        if not rule.is_allowed or time.monotonic() < _pauses_resume_at_s:
            break
        yield _counter_during_pause(wanted, forker, limit_s, rule)
    else:
        _do_without_pauses("every pause of the other processes reached its deadline")
    for _ in range(ATTEMPTS_WITHOUT_PAUSE):
        yield counter_below(wanted)


@contextlib.contextmanager
def counter_below(wanted: int) -> Iterator[None]:
    """Within the block, the next new task of any process gets the id `wanted` if that is free.  Raises OSError."""
    with _locked_counter() as counter, _put_back(counter, wanted):
        os.pwrite(counter, b"%d" % (wanted - 1), 0)
        yield


@contextlib.contextmanager
def _counter_with_priority(wanted: int, forker: int) -> Iterator[None]:
    """Like `counter_below`.  Waiting for a processor would leave the counter set for much longer."""
    with realtime_priority(forker), realtime_priority(0), counter_below(wanted):
        yield


@contextlib.contextmanager
def _counter_during_pause(wanted: int, forker: int, limit_s: float, rule: PauseRule) -> Iterator[None]:
    with _locked_counter() as counter, contextlib.ExitStack() as undo:
        pause = MachinePause()
        try:
            for thread in (forker, 0):
                if not undo.enter_context(realtime_priority(thread, PRIORITY_TO_RUN)):
                    raise PermissionError("real-time priority is not permitted")
            undo.callback(pause.close)
            pause.begin(limit_s)
        except OSError as error:
            undo.close()
            _do_without_pauses(str(error))
            undo.enter_context(_put_back(counter, wanted))
            os.pwrite(counter, b"%d" % (wanted - 1), 0)
        else:
            rule.pauses += 1
            pause.write(counter, b"%d" % (wanted - 1), b"%d" % undo.enter_context(_put_back(counter, wanted)))
        yield


def _do_without_pauses(why: str) -> None:
    global _pauses_resume_at_s
    _pauses_resume_at_s = time.monotonic() + _WITHOUT_PAUSES_S
    _log.info("home.ids_unprotected", extra={"why": why})


@contextlib.contextmanager
def _put_back(counter: int, wanted: int) -> Iterator[int]:
    """Yields the value of the counter, which the block may set just below `wanted`."""
    last = _read(counter)
    try:
        yield last
    finally:
        # A pause that ran out has put the counter back already.  Doing so again would reuse ids at once.
        now = _read(counter)
        if (now - (wanted - 1)) % _PID_MAX_LIMIT < (now - last) % _PID_MAX_LIMIT:
            os.pwrite(counter, b"%d" % last, 0)


def _read(counter: int) -> int:
    return int(os.pread(counter, _TEXT_BYTES, 0))


@contextlib.contextmanager
def _locked_counter() -> Iterator[int]:
    """Take turns with other shims.  Any user can hold this lock, so it is only waited for briefly."""
    counter, deadline = open_counter(), time.monotonic() + _LOCK_TIMEOUT_S
    try:
        while time.monotonic() < deadline:
            try:
                fcntl.flock(counter, fcntl.LOCK_EX | fcntl.LOCK_NB)
                break
            except BlockingIOError:
                time.sleep(_LOCK_POLL_S)
        yield counter
    finally:
        fcntl.flock(counter, fcntl.LOCK_UN)  # a child may have the descriptor too
        os.close(counter)
