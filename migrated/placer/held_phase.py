"""Supervises a placed job while its held process is enough to stand for it, which for most jobs is until they end.

It passes on signals, serves the relays, and ends the held process as the body has ended.  For anything else it returns
with Outcome.NEEDS_DEPUTY, and leaves the events to the ordinary Supervisor.
"""

from __future__ import annotations

import asyncio
import enum
import logging
import signal
import struct
from typing import Final

from migrated.catch.held import HeldProcess
from migrated.deputy.channel import ForwardedSignal
from migrated.home.dispatch import HomeDispatcher
from migrated.home.kind_contexts import KindContexts
from migrated.home.state import HostSession, SupervisedEvent
from migrated.linux.clock import now
from migrated.placer.job_state import JobState
from migrated.placer.start import reason_of
from migrated.relay.ends import hung_up
from migrated.relay.messages import Broken, Closed, EndOfInput
from migrated.wire.messages import BodyEnded, Failed, Finish, Message, Orphaned, Signal
from migrated.wire.recall_messages import RecallWanted
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
_POLL_S: Final = 0.25
_CLOSED_S: Final = 0.1
"""A body that closes a pipe is usually exiting.  If it still runs after this time, the deputy must close its copy."""
_INPUT_DELAY_S: Final = 0.05
"""Input that is read at home cannot be put back.  So it is left there until a failed execve would be known."""
_LONG_CPU_S, _LONG_S = 1.0, 10.0
"""A job that has used this much, or is this old, gets the usual deputy and with it a proxy child."""
_LAST_OUTPUT_S: Final = scaled(2.0)
_SIGINFO: Final = struct.Struct("=i4xi4xiI")  # number, code, sender's PID and UID
_SI_KERNEL: Final = 0x80
_JOB_CONTROL: Final = frozenset({signal.SIGSTOP, signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU, signal.SIGCONT})


class Outcome(enum.Enum):
    """How the held phase has ended."""

    OVER = enum.auto()
    """The process has ended, or runs its program at home."""
    NEEDS_DEPUTY = enum.auto()


class JobDispatcher(HomeDispatcher):
    """The dispatcher of one job's link, for both phases.  The lease belongs to the standing link."""

    def __init__(self, home: JobState, session: HostSession) -> None:
        super().__init__(home, session)
        self._placement = home.placement
        self.never_ran: Failed | None = None

    def _steered_pids(self) -> set[int]:
        return set()

    async def run(self) -> None:
        await super().run()
        self._home.defer(_wake)

    def _call_handlers(self, message: Message) -> bool:
        if isinstance(message, RecallWanted):
            self._placement.need_deputy()
        elif isinstance(message, Failed) and self._home.deputy is None:  # nothing has been asked of the host
            self.never_ran = message
            self._home.defer(_wake)
            return True
        return super()._call_handlers(message)


class HeldSupervisor:
    """Pass `on_signal` and `on_killed` to `HeldProcess.commit`, and call `run` after Go."""

    def __init__(self, home: JobState, session: HostSession, held: HeldProcess) -> None:
        self._home, self._session, self._held = home, session, held
        self._loop = asyncio.get_running_loop()
        self._began = now()
        self._is_killed = self._needs_deputy = self._has_resumed = False
        self._left: list[SupervisedEvent] = []
        """The events that the ordinary Supervisor would have to handle."""
        self._timers: dict[str, asyncio.TimerHandle] = {}
        self._writing: asyncio.Timeout | None = None

    def need_deputy(self) -> None:
        """Make `run` return soon."""
        if not self._needs_deputy:
            self._needs_deputy = True
            self._home.defer(_wake)

    def on_killed(self) -> None:
        """The held process has died, and its parent knows."""
        self._is_killed = True
        self._session.link.post(Finish())
        self._home.defer(_wake)
        if self._writing is not None and not self._writing.expired():
            self._writing.reschedule(0)

    def on_signal(self, info: bytes) -> None:
        """Pass on a signal.  One from the terminal has gone to the whole process group."""
        signo, code, sender_pid, sender_uid = _SIGINFO.unpack_from(info)
        forwarded = ForwardedSignal(signo, code, sender_pid, sender_uid, 0, info)
        if signo in _JOB_CONTROL:
            self.need_deputy()
        if not self._home.job_control.intercept(forwarded):
            for_group = forwarded.is_from_key or (code == _SI_KERNEL and signo in (signal.SIGHUP, signal.SIGCONT))
            self._session.link.post(Signal(signo, b"" if signo == signal.SIGSTOP else info, group=for_group))

    async def run(self, dispatcher: JobDispatcher) -> Outcome:
        """Supervise until the job is over or needs the usual deputy."""
        if self._home.placement.needs_other_ends:
            self._timers["input"] = self._loop.call_later(_INPUT_DELAY_S, self._resume)
        else:
            self._resume()
        self._timers["poll"] = self._loop.call_later(_POLL_S, self._poll)
        try:
            outcome = await self._handle_events(dispatcher)
        finally:
            for timer in self._timers.values():
                timer.cancel()
        if outcome is Outcome.NEEDS_DEPUTY:
            events = self._home.events
            while not events.empty():
                self._left.append(events.get_nowait())
            for event in self._left:
                events.put_nowait(event)
        return outcome

    async def _handle_events(self, dispatcher: JobDispatcher) -> Outcome:
        events = self._home.events
        while True:
            event = await events.get()
            if self._is_killed:
                self._ending(None).close()
                return Outcome.OVER
            if isinstance(event, BodyEnded) and not event.orphans and event.how != "core":
                await self._body_ended(event)
                return Outcome.OVER
            if isinstance(event, EndOfInput | Broken | Closed):
                self._closed(event)
            elif callable(event):
                await event()
            else:
                self._left.append(event)
                return Outcome.NEEDS_DEPUTY
            if not events.empty():
                continue
            if dispatcher.never_ran is not None or dispatcher.lost.is_set():
                await self._without_body(dispatcher)
                return Outcome.OVER
            if self._needs_deputy:
                return Outcome.NEEDS_DEPUTY

    def _resume(self) -> None:
        self._has_resumed = True
        self._home.resume()

    def _closed(self, event: EndOfInput | Broken | Closed) -> None:
        self._left.append(event)
        relay = self._home.relays.find(event.relay)
        if relay is None or relay.is_terminal or (isinstance(event, Broken) and hung_up(relay.fd)):
            return  # no process waits for this end to close
        if "closed" not in self._timers:
            self._timers["closed"] = self._loop.call_later(_CLOSED_S, self.need_deputy)

    def _poll(self) -> None:
        home = self._home
        self._timers["poll"] = self._loop.call_later(_POLL_S, self._poll)
        if home.has_new_parent():
            self._session.link.post(Orphaned())
        for kind in home.kinds:
            kind.poll()
        cpu_s = home.usage.cpu_s + sum(used_s for used_s, _ in home.usage.members.values())
        is_long = cpu_s >= _LONG_CPU_S or (now() > self._began + _LONG_S and self._session.link.is_connected)
        if is_long or home.recall_needed.is_set():
            self.need_deputy()

    async def _body_ended(self, event: BodyEnded) -> None:
        await self._output_written(None)
        with self._ending(event):
            pass
        self._home.close_resources()
        signo = event.status if 0 < event.status <= signal.SIGRTMAX else signal.SIGKILL
        await self._held.end((event.status & 0xFF) << 8 if event.how == "exit" else signo, self._home.placement.cpu_s)

    async def _without_body(self, dispatcher: JobDispatcher) -> None:
        home, failed = self._home, dispatcher.never_ran
        if failed is not None and not (self._has_resumed and home.placement.needs_other_ends):
            home.close_resources()
            await self._held.release(reason_of(failed, self._session.node))
            return
        why = dispatcher.why_lost if failed is None else f"{failed.why}, and its input was already sent there"
        _log.error("process.lost", extra={"pid": home.pid, "node": self._session.node, "why": why})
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


async def _wake() -> None:
    """An event that only makes a supervisor look at its state."""
