"""Supervises a placed job while its held process is enough to stand for it, which for most jobs is until they end.

It passes on signals, serves the relays, and ends the held process as the body has ended.  For anything else it returns
with HeldOutcome.NEEDS_DEPUTY, and leaves the events to the ordinary Supervisor.

A held process can still be released if the program never ran.  The usual deputy cannot, and input that was read at home
cannot be put back.  So both wait until the program is known to run.

The usual deputy is needed when the job forks, is stopped, signals a process at home, dumps core, leaves orphans, runs
on after closing a pipe, or is to come home.  It is also needed when its process group gets a signal, and when the job
has started another program or changed its name.  Any job gets it after 1 s of CPU time or at the age of 10 s, but one
in a compiler jail only when its second recovery point is due.

If SIGKILL ends the held process, only the root is killed on the host.  Its orphans then come home, unless
the fence closes (`migrated.home.fence`).
"""

import asyncio
import enum
import signal
import struct
from functools import partial
from typing import Final

from migrated.catch.held import HeldProcess
from migrated.core.reasons.losing import WhyLost
from migrated.core.recovery.terms import UNPROTECTED_S
from migrated.deputy.channel import ForwardedSignal
from migrated.deputy.exit_delay import limit_delay, mark_delayed
from migrated.home.dispatch import HomeDispatcher
from migrated.home.kind_contexts import KindContexts
from migrated.home.recovery.notices import announce_loss, announce_wait
from migrated.home.recovery.obstacles import NoPoint
from migrated.home.remote_session import end_killed_job
from migrated.home.state import HostSession, SupervisedEvent
from migrated.linux.clock import now
from migrated.placer.job_state import JobState
from migrated.placer.start import reason_of
from migrated.relay.home_table import HomeRelays
from migrated.relay.messages import Broken, Closed, EndOfInput
from migrated.wire.fork_messages import ForkWanted, GroupWanted
from migrated.wire.messages import (
    REMOTE_CHILDREN,
    BodyAsleep,
    BodyEnded,
    Failed,
    Message,
    Orphaned,
    Running,
    Signal,
    UsageReport,
)
from migrated.wire.placement_messages import WantRunning
from migrated.wire.recall_messages import RecallWanted
from omprotocol.rhythm import next_beat_s
from omprotocol.timeouts import scaled

_POLL_S: Final = 0.25
_COMPILATION_POLL_S: Final = 1.0
"""The placer wakes up at this beat anyway."""
_CLOSED_S: Final = 0.5
"""A body that closes a pipe is usually exiting.  If it still runs after this time, the deputy must close its copy."""
_LOGGING_S: Final = 2.0
"""The age from which a job with a common log gets points, so that its lines appear."""
_LONG_CPU_S, _LONG_S = 1.0, 10.0
"""A job that has used this much, or is this old, gets the usual deputy.  A compilation gets it for its second point."""
_LAST_OUTPUT_S: Final = scaled(2.0)
_SIGINFO: Final = struct.Struct("=i4xi4xiI")  # number, code, sender's PID and UID
_SI_KERNEL: Final = 0x80
_WITHOUT_RUNNING: Final = (*HomeRelays.handles, Closed, UsageReport, BodyAsleep)
"""The messages that can come from a job whose program has not been executed."""
_JOB_CONTROL: Final = frozenset({signal.SIGSTOP, signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU, signal.SIGCONT})


class HeldOutcome(enum.Enum):
    """How the held phase has ended."""

    OVER = enum.auto()
    """The process has ended, or runs its program at home."""
    NEEDS_DEPUTY = enum.auto()


class HeldSupervisor:
    """Give `on_signal` and `on_killed` to `HeldProcess.commit`, and `screen` to the dispatcher.  `run` follows Go."""

    def __init__(self, home: JobState, session: HostSession, held: HeldProcess, *, is_compilation: bool) -> None:
        self._home, self._session, self._held = home, session, held
        self._is_compilation = is_compilation
        self._loop = asyncio.get_running_loop()
        self._began = now()
        self._is_killed = self._needs_deputy = self._has_asked = self._has_told = False
        self._never_ran: Failed | None = None
        self._has_run = False
        """Whether a message has come that only a running program causes."""
        self._left: list[SupervisedEvent] = []
        """The events that the ordinary Supervisor would have to handle."""
        self._timers: dict[str, asyncio.TimerHandle] = {}
        self._writing: asyncio.Timeout | None = None

    def screen(self, message: Message) -> bool:
        """See each message from the host first, also with the usual deputy.  Returns True for those about the start."""
        if isinstance(message, Failed) and self._home.originals.channel is None:  # nothing has been asked of the host
            self._never_ran = message
            self.wake()
            return True
        self._has_run |= not isinstance(message, _WITHOUT_RUNNING)
        if isinstance(message, Running):
            self._home.defer(self._send_input)
            return True
        if isinstance(message, RecallWanted | ForkWanted | GroupWanted):
            self.need_deputy()
        return False

    async def _send_input(self) -> None:
        if self._home.originals.channel is None:  # otherwise that has been done, and a return may have paused it
            self._home.resume()

    def wake(self) -> None:
        """Make `run` look at the state of the job."""
        self._home.defer(_nothing)

    def need_deputy(self) -> None:
        """Make `run` return soon."""
        if not self._needs_deputy:
            self._needs_deputy = True
            self.wake()

    def on_killed(self) -> bool:
        """The held process has died.  Its parent learns that when the job's resources are closed."""
        if self._is_killed:
            return False
        mark_delayed(self._home.pid)
        limit_delay(self._home.pid)
        self._home.points.void(WhyLost.VOID_EFFECT(what="its end"))  # passes its held output on
        if self._home.originals.is_root_killed and self._writing is None and not self._home.is_waiting:
            self._home.defer(partial(self._session.fence.kill_root, self._session.link))
        else:
            self._drop_job()
        return True

    def _drop_job(self) -> None:
        self._is_killed = True
        end_killed_job(self._home, self._session)
        self.wake()
        if self._writing is not None and not self._writing.expired():
            self._writing.reschedule(0)

    def on_signal(self, info: bytes) -> None:
        """Pass on a signal.  One from the terminal has gone to the whole process group."""
        signo, code, sender_pid, sender_uid = _SIGINFO.unpack_from(info)
        forwarded = ForwardedSignal(signo, code, sender_pid, sender_uid, 0, info)
        witness = self._held.witness
        is_witnessed = witness is not None and witness.take(signo)
        if is_witnessed or signo in _JOB_CONTROL:  # a witness shows each signal only once
            self.need_deputy()
        if not self._home.job_control.intercept(forwarded):
            for_group = forwarded.is_from_key or (code == _SI_KERNEL and signo in (signal.SIGHUP, signal.SIGCONT))
            info = b"" if signo == signal.SIGSTOP else info
            self._home.relays.send_announced()
            self._session.link.post(Signal(signo, info, group=for_group))
            if is_witnessed and code <= 0:  # second, or the root could see a child end before it has the signal
                self._session.link.post(Signal(signo, info, pid=REMOTE_CHILDREN))

    async def run(self, dispatcher: HomeDispatcher) -> HeldOutcome:
        """Supervise until the job is over or needs the usual deputy."""
        if self._home.placement.needs_other_ends:
            self._ask_if_running()
        else:
            self._home.resume()
        self._timers["poll"] = self._poll_later()
        try:
            outcome = await self._handle_events(dispatcher)
        finally:
            for timer in self._timers.values():
                timer.cancel()
        if outcome is HeldOutcome.NEEDS_DEPUTY:
            events = self._home.events
            while not events.empty():
                self._left.append(events.get_nowait())
            for event in self._left:
                events.put_nowait(event)
        return outcome

    async def _handle_events(self, dispatcher: HomeDispatcher) -> HeldOutcome:
        events = self._home.events
        while True:
            event = await events.get()
            if self._home.originals.is_root_killed and not self._is_killed and self._leaves_nothing(event, dispatcher):
                self._drop_job()
            if self._is_killed:
                self._ending(None).close()
                return HeldOutcome.OVER
            if isinstance(event, BodyEnded) and not event.orphans and event.how != "core":
                await self._body_ended(event)
                return HeldOutcome.OVER
            if isinstance(event, EndOfInput | Broken | Closed):
                self._closed(event)
            elif callable(event):
                await event()
            else:
                self._left.append(event)
                return HeldOutcome.NEEDS_DEPUTY
            if self._home.originals.is_root_killed and self._session.fence.is_closed:
                self.wake()
            if not events.empty():
                continue
            is_lost, is_silent = dispatcher.lost.is_set(), self._home.lease.certainly_stopped(now())
            if self._never_ran is None and (is_lost or is_silent) and self._can_restart():
                return HeldOutcome.NEEDS_DEPUTY  # which starts the program anew
            if self._never_ran is not None or is_lost:
                await self._without_body(dispatcher)
                return HeldOutcome.OVER
            if (self._needs_deputy or is_silent) and self._has_run:
                return HeldOutcome.NEEDS_DEPUTY
            if is_silent and not self._has_told:
                announce_wait(self._home, self._home.points.why_none)
            self._has_told = is_silent
            if self._needs_deputy:
                self._ask_if_running()

    def _leaves_nothing(self, event: SupervisedEvent, dispatcher: HomeDispatcher) -> bool:
        """For a job whose root is killed: whether it has no orphans, or none that could come home."""
        is_unreachable = dispatcher.lost.is_set() or self._home.is_waiting or self._session.fence.is_closed
        return is_unreachable or self._never_ran is not None or (isinstance(event, BodyEnded) and not event.orphans)

    def _can_restart(self) -> bool:
        points = self._home.points
        try:
            if points.point is not None:
                points.point.check()
        except NoPoint as error:
            points.void(error.reason)
        return points.point is not None

    def _ask_if_running(self) -> None:
        if not self._has_asked:
            self._has_asked = True
            self._session.link.post(WantRunning())

    def _closed(self, event: EndOfInput | Broken | Closed) -> None:
        self._left.append(event)
        relay = self._home.relays.find(event.relay)
        if relay is None or relay.is_terminal or (isinstance(event, Broken) and relay.has_no_writer):
            return  # no process waits for this end to close
        if "closed" not in self._timers:
            self._timers["closed"] = self._loop.call_later(_CLOSED_S, self.need_deputy)

    def _poll_later(self) -> asyncio.TimerHandle:
        """All jobs are polled in one wake-up."""
        every_s = _COMPILATION_POLL_S if self._is_compilation else _POLL_S
        return self._loop.call_at(next_beat_s(self._loop.time() + every_s / 2, every_s), self._poll)

    def _poll(self) -> None:
        home = self._home
        self._timers["poll"] = self._poll_later()
        if home.originals.is_root_killed:
            self.wake()
            return
        if home.has_new_parent():
            self._session.link.post(Orphaned())
        for kind in home.kinds:
            kind.poll()
        cpu_s = home.description.usage.cpu_s + sum(used_s for used_s, _ in home.description.usage.members.values())
        if self._is_compilation:
            is_long = now() > self._began + min(home.points.terms.interval_s, UNPROTECTED_S)
        else:
            is_long = cpu_s >= _LONG_CPU_S or now() > self._began + _LONG_S
        needs_points = home.points.has_common_log and now() > self._began + _LOGGING_S
        if is_long or needs_points or home.recall_needed.is_set():
            self.need_deputy()
        if self._has_told != home.lease.certainly_stopped(now()):
            self.wake()

    async def _body_ended(self, event: BodyEnded) -> None:
        await self._output_written(None)
        with self._ending(event):
            pass
        self._home.close_resources()
        signo = event.status if 0 < event.status <= signal.SIGRTMAX else signal.SIGKILL
        await self._held.end((event.status & 0xFF) << 8 if event.how == "exit" else signo, self._home.placement.cpu_s)

    async def _without_body(self, dispatcher: HomeDispatcher) -> None:
        home, failed = self._home, self._never_ran
        if failed is not None:
            home.close_resources()
            await self._held.release(reason_of(failed, self._session.node))
            return
        announce_loss(home, home.points.why_none, dispatcher.why_lost)
        await self._output_written(_LAST_OUTPUT_S)
        home.close_resources()
        await self._held.end(signal.SIGKILL, 0.0)

    async def _output_written(self, timeout_s: float | None) -> None:
        """Wait for slow readers of the output, unless the process is killed meanwhile."""
        try:
            async with asyncio.timeout(timeout_s) as self._writing:
                await self._home.relays.written(None)
        except TimeoutError:
            pass  # the rest is dropped, as it would be if the process had been killed in its write
        finally:
            self._writing = None

    def _ending(self, ended: BodyEnded | None) -> KindContexts:
        contexts = KindContexts()
        contexts.enter(kind.ending(ended) for kind in self._home.kinds)
        return contexts


async def _nothing() -> None:
    """An event that only makes a supervisor look at its state."""
