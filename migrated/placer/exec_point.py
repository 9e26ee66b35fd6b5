"""The first recovery point of a placed job, which is its exec.  A recovery has the deputy start the program anew.

Messages are treated as for any point, unless a resource kind can take them back.

A restart can make up for input from a pipe without other readers (up to 4 MiB), tokens of a jobserver, offsets of
inherited files that nobody else has moved since, and up to 1 KiB of keys that the job did not wait for.  Output to a
pipe is held.  Output to a file is not, so a warning in `make -j > log 2>&1` appears twice after a recovery.  A job that
has changed no file is recovered even if its file server has died.
"""

import asyncio
import contextlib
import os
import signal
from collections.abc import Callable, Iterable
from typing import Final

from migrated.core.commit_states import State
from migrated.core.lease import renew_after_s
from migrated.core.reasons.losing import WhyLost
from migrated.core.recovery.ending_signals import Disposition, may_end
from migrated.core.recovery.treatment import Treatment
from migrated.deputy.restart import restart_program
from migrated.home.descendants import is_ours
from migrated.home.recovery.obstacles import NoPoint
from migrated.home.recovery.point import EndingSignal, RecoveryPoint
from migrated.linux.clock import now
from migrated.placer.job_state import JobState
from migrated.wire.messages import BodyEnded, LeaseGranted, Message, Orphaned, Signal, UsageReport
from migrated.wire.placement_messages import WantRunning
from omprotocol.reason import Reason

_IGNORED_SIGNALS: Final = frozenset({signal.SIGCHLD, signal.SIGURG, signal.SIGWINCH})


class ExecPoint(RecoveryPoint):
    """`unlist` makes it known that the process is no longer placed, before the catcher sees its new exec."""

    asleep_s = 0.1  # a request for a file is shorter
    outlasts_restore = False

    def __init__(self, home: JobState, unlist: Callable[[], None]) -> None:
        self._home, self._unlist = home, unlist
        self._signals: dict[int, float] = {}
        """Those that the restarted program must get, each with the time when it was first sent."""

    def review(self, message: Message, usual: Treatment | Reason) -> Treatment | Reason:
        if isinstance(message, BodyEnded):
            return WhyLost.VOID_EFFECT(what="its end")
        if isinstance(message, UsageReport):
            # A job that outlives a signal has a handler, which a new start has not.
            survived_s = now() - max(self._signals.values(), default=now())
            return WhyLost.VOID_SIGNAL() if survived_s > renew_after_s(self._home.spec.lease_s) else usual
        return Treatment.PASS if any(side.can_take_back(message) for side in self._home.sides) else usual

    def log(self, message: Message, usual: Treatment | Reason) -> Reason | None:
        if isinstance(message, Signal):
            if may_end(message.signo, Disposition.HANDLED):
                self._signals.setdefault(message.signo, now())
            elif message.signo not in _IGNORED_SIGNALS:
                return WhyLost.VOID_SIGNAL()
        elif isinstance(message, WantRunning | Orphaned | LeaseGranted):
            pass  # the deputy has the new parent and the new settings itself
        elif not any(side.can_supply_again(message) for side in self._home.sides):
            return usual if isinstance(usual, Reason) else WhyLost.VOID_INPUT()
        return None

    @property
    def is_filling_up(self) -> bool:
        return False

    def needs_deputy(self, pid: int) -> bool:
        return pid == self._home.pid

    def ending_signals(self) -> list[EndingSignal]:
        pid, logged = self._home.pid, sorted(self._signals.items())
        return [EndingSignal(signo, pid, sent_s) for signo, sent_s in logged if self.is_ended_by(pid, [signo])]

    def is_ended_by(self, pid: int, signals: Iterable[int]) -> bool:
        return any(may_end(signo, self._disposition(signo)) for signo in signals)

    def _disposition(self, signo: int) -> Disposition:
        program = self._home.placement.order.program
        if program.ignored_signals >> signo - 1 & 1:
            return Disposition.IGNORED
        return Disposition.HANDLED if program.blocked_signals >> signo - 1 & 1 else Disposition.DEFAULT

    @property
    def memory_bytes(self) -> int:
        return 0

    def check(self) -> None:
        for side in self._home.sides:
            if why := side.why_no_restart():
                raise NoPoint(why)

    async def restore(self) -> bool:
        home = self._home
        assert home.originals.deputy is not None
        assert home.originals.channel is not None
        unsent = [one.signo for one in home.originals.channel.receive() if not is_ours(one)]
        signals = {*self._signals, *unsent, *home.remote_children.last_signals()}
        home.originals.descendants.kill()
        self._unlist()
        with contextlib.ExitStack() as opened:
            replacements: dict[int, list[int]] = {}
            for side in home.sides:
                for fd, numbers in side.prepare_restart().items():
                    opened.callback(os.close, fd)
                    replacements[fd] = numbers
            await asyncio.to_thread(
                restart_program, home.originals.deputy, home.placement.order.program, replacements, signals
            )
        home.settle(State.HOME)
        return bool(home.lingering)
