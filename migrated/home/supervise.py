"""Supervises a process from home while its body is away.

Forwards signals from the deputy to the body, mirrors the body's stops and exit in the deputy, and polls the resource
kinds.  Ends when the body has ended, the deputy was killed or the guest is certainly gone and cannot be recovered.
A move or a recovery point cancels it.
"""

import asyncio
import contextlib
import logging
import os
import signal
from collections.abc import Coroutine, Iterable
from functools import partial
from typing import Any

from migrated.core.commit_states import State
from migrated.core.reasons.losing import WhyLost
from migrated.core.recall import Cause
from migrated.core.recovery.ending_signals import fatal_signal
from migrated.deputy.core_dump import core_directory
from migrated.deputy.exit_delay import allow_exit, is_delayed, limit_delay
from migrated.deputy.remote_calls import delay_exit
from migrated.home.descendants import is_ours
from migrated.home.dispatch import HomeDispatcher
from migrated.home.journal import Ending
from migrated.home.kind_contexts import KindContexts
from migrated.home.recovery.notices import announce_loss
from migrated.home.remote_session import end_killed_job
from migrated.home.state import HomeState, SupervisedEvent
from migrated.home.successor import promote_proxy_child
from migrated.linux.clock import now
from migrated.probe.status import state_of
from migrated.relay.messages import Broken, Closed, EndOfInput
from migrated.resources.interface.home import Session
from migrated.wire.link import LinkLost
from migrated.wire.messages import (
    BodyContinued,
    BodyEnded,
    BodyStopped,
    DescendantGone,
    DescendantStopped,
    Message,
    Orphaned,
    Signal,
)
from migrated.wire.recall_messages import RecallWanted
from omprotocol import linux_calls
from omprotocol.rhythm import until_beat_s
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
_WATCH_S = 0.25
_LAST_OUTPUT_S = scaled(2.0)
_DEPUTY_EXIT_S = scaled(10.0)
_TERMINAL_STOPS = frozenset({signal.SIGTTIN, signal.SIGTTOU})


class Supervisor:
    """Supervises one process tree.  `ended` is set when nothing is left to supervise.

    Also the RecallJudge for the recall of orphans.
    """

    def __init__(self, home: HomeState) -> None:
        self._home = home
        self._killed = asyncio.Event()
        self._loop = asyncio.get_running_loop()
        self._pidfd = -1
        self._stopped_by_group = False
        self._is_job_stopped = False
        """Whether the terminal has stopped the whole job, which may include children that home does not know yet."""
        self._turn = 0
        self._closed: set[int] = set()
        self._begun: SupervisedEvent | None = None
        self._was_waiting = False
        self._has_recalled_orphans = False
        self.orphans_stay = asyncio.Event()
        """Set when the root's deputy need not wait any longer for the recall of its orphans."""
        self.ended = asyncio.Event()
        home.recall_judges[Cause.ORPHANS] = self

    async def run(self, dispatcher: HomeDispatcher) -> None:
        """Supervise the process on its current host until it ends.  Cancel this before a move."""
        assert self._home.originals.channel is not None
        self._turn = 0
        self._pidfd = os.dup(self._home.pidfd)
        self._loop.add_reader(self._pidfd, self._original_gone)
        self._loop.add_reader(self._home.originals.channel.fileno(), self._signals)
        self._signals()
        assert self._home.session is not None
        self._home.originals.descendants.watch(
            partial(self._forward, self._home.session), self._note_sigcont, self._home.originals.channel, self._signals
        )
        try:
            self._delay_exits()
            await self._until_over(dispatcher)
        finally:
            limit_delay(self._home.pid)
            self._home.idle.end()
            self._home.originals.descendants.unwatch()
            self._loop.remove_reader(self._pidfd)
            self._loop.remove_reader(self._home.originals.channel.fileno())
            os.close(self._pidfd)

    async def _until_over(self, dispatcher: HomeDispatcher) -> None:
        lost = asyncio.create_task(dispatcher.lost.wait(), name="link lost")
        killed = asyncio.create_task(self._killed.wait(), name="original killed")
        event: asyncio.Task[SupervisedEvent] | None = None
        try:
            while True:
                event = event or asyncio.create_task(self._next_event(), name="body event")
                awaited = {killed, event} if lost.done() and self._is_recoverable else {lost, killed, event}
                await self._until_poll(awaited)
                if killed.done():
                    return self._original_killed()
                if event.done():
                    is_over = await self._body_event(event.result(), dispatcher)
                    event = self._begun = None
                    if is_over:
                        return None
                elif self._begun is not None or not self._home.events.empty():
                    pass  # it may be the exit, after which the host ends the link
                elif self._is_gone(dispatcher) and not self._is_recoverable:
                    return await self._guest_lost(dispatcher.why_lost)
                elif self._has_no_orphans_left:
                    self._give_up()
                self._log_waiting()
                await self._watch_original()
                self._poll_resources()
        finally:
            for task in (lost, killed, event):
                if task is not None:
                    task.cancel()

    def _delay_exits(self) -> None:
        home = self._home
        if home.is_away and not home.is_filling_deputies and not home.is_root_dead:
            assert home.originals.deputy is not None
            delay_exit(home.originals.deputy)
            home.originals.descendants.delay_exits()

    async def _until_poll(self, awaited: Iterable[asyncio.Future[Any]]) -> None:
        """Wait until one of `awaited` is done, or the next poll is due."""
        if self._home.idle.is_idle and not self._needs_polls:
            await asyncio.wait({*awaited, self._home.idle.next_check()}, return_when=asyncio.FIRST_COMPLETED)
        else:
            await asyncio.wait(awaited, timeout=until_beat_s(_WATCH_S), return_when=asyncio.FIRST_COMPLETED)

    @property
    def _needs_polls(self) -> bool:
        """Whether something can change although the job is idle.  A signal does not make the proxy child run."""
        home = self._home
        return bool(self._closed) or home.remote_children.exist or any(kind.needs_polls() for kind in home.kinds)

    @property
    def _has_no_orphans_left(self) -> bool:
        """Whether nothing is to outlive a killed root.  The readers of its output must not wait for a silent host."""
        home = self._home
        assert home.session is not None
        is_abandoned = home.is_waiting and not home.originals.descendants.from_home
        return home.originals.is_root_killed and (home.session.fence.is_closed or is_abandoned)

    def _is_gone(self, dispatcher: HomeDispatcher) -> bool:
        return dispatcher.lost.is_set() or self._home.lease.certainly_gone(now())

    @property
    def _is_recoverable(self) -> bool:
        """Whether the job has a recovery point.  The PointKeeper then handles the loss of the guest."""
        return self._home.points.point is not None

    def _log_waiting(self) -> None:
        if self._home.is_waiting != self._was_waiting:
            self._was_waiting = not self._was_waiting
            event = "process.waiting_for_host" if self._was_waiting else "process.resumed"
            _log.warning(event, extra={"pid": self._home.pid, "node": self._home.record.node})

    async def _next_event(self) -> SupervisedEvent:
        """The next event.  One whose handling a move interrupted is returned again: it may be the process's exit."""
        if self._begun is None:
            self._begun = await self._home.events.get()
        return self._begun

    def _original_gone(self) -> None:
        self._loop.remove_reader(self._pidfd)  # it stays readable, which would keep this loop busy
        home = self._home
        limit_delay(home.pid)
        is_alone = not home.originals.descendants.from_home and not home.originals.is_root_killed
        if not home.is_away:
            self._killed.set()
        elif home.is_waiting or home.session is None or (is_alone and not promote_proxy_child(home)):
            self._give_up()
        elif not home.originals.is_root_killed:
            # Its children live on, as they would at home.  They are recalled when the host reports its end.
            home.originals.is_root_killed = True
            home.points.void(WhyLost.VOID_EFFECT(what="its end"))  # passes its held output on
            home.defer(partial(home.session.fence.kill_root, home.session.link))

    def _give_up(self) -> None:
        """The root has been killed, and nothing outlives it."""
        if not self._killed.is_set():
            self._ending(None).close()
            self._killed.set()

    def _signals(self) -> None:
        channel, session = self._home.originals.channel, self._home.session
        if channel is None or session is None:
            return
        has_continued = False
        for forwarded in channel.receive():
            if is_ours(forwarded) or not self._home.originals.pending.passes(forwarded.signo, forwarded.code):
                continue
            if self._home.job_control.intercept(forwarded):
                continue
            for_group = forwarded.is_from_key
            if for_group and not self._home.originals.descendants.forwards_for_group(self._home.pid):
                continue
            self._is_job_stopped |= for_group and forwarded.signo == signal.SIGTSTP
            turn = 0
            with contextlib.suppress(LinkLost):
                if self._home.is_parent_death_signal(forwarded):
                    session.link.post(Orphaned())
                    continue
                if forwarded.signo == signal.SIGCONT:
                    for_group = (
                        self._home.originals.descendants.take_group_sigcont(self._home.pid) or self._is_job_stopped
                    )
                    has_continued |= for_group
                    turn = self._note_sigcont(True)
                elif forwarded.signo in _TERMINAL_STOPS:
                    self._stopped_by_group = True
                self._forward(session, Signal(signo=forwarded.signo, info=forwarded.raw, group=for_group, turn=turn))
        self._signal_remote_children(but=signal.SIGCONT if has_continued else 0)
        if channel.ended and self._loop.remove_reader(channel.fileno()) and is_delayed(self._home.pid):
            self._original_gone()

    def _signal_remote_children(self, but: int = 0) -> None:
        for message in self._home.remote_children.signals():
            if self._home.session is not None and message.signo != but:
                self._home.job_control.before_continue()
                self._forward(self._home.session, message)

    def _forward(self, session: Session, message: Message) -> None:
        self._home.relays.send_announced()
        session.link.post(message)

    def _note_sigcont(self, itself: bool) -> int:
        """Prepare to forward a SIGCONT to the root (`itself`) or to a descendant.

        Returns the number of SIGCONTs sent to the root on this host, for `Signal.turn`.
        """
        if itself:
            self._turn += 1
            self._home.originals.stop_state.continued()
            self._stopped_by_group = self._is_job_stopped = False
        self._home.job_control.before_continue()
        return self._turn

    async def _body_event(self, event: SupervisedEvent, dispatcher: HomeDispatcher) -> bool:
        match event:
            case BodyEnded():
                await self._body_ended(event, dispatcher)
                return True
            case BodyStopped(signo=signo, turn=turn):
                await self._home.relays.written(_LAST_OUTPUT_S)
                self._body_stopped(signo, turn)
            case BodyContinued():
                self._home.originals.stop_state.body(stopped=False)
            case DescendantStopped(pid=pid, stopped=stopped):
                self._home.originals.descendants.body_stopped(
                    pid, self._home.job_control.keep_foreground, stopped=stopped
                )
            case DescendantGone(pid=pid):
                self._home.descendant_gone(pid)
                self._home.job_control.keep_foreground()
            case EndOfInput(relay=number) | Broken(relay=number) | Closed(relay=number):
                self._closed.add(number)
            case _:
                await event()
        return False

    def _body_stopped(self, signo: int, turn: int) -> None:
        """Stop the deputy too, unless a SIGCONT has reached it meanwhile, which the stop would undo."""
        channel = self._home.originals.channel
        assert channel is not None
        channel.fetch()
        self._signals()
        if turn < self._turn:
            return
        is_in_background = signo in _TERMINAL_STOPS and not self._stopped_by_group
        if is_in_background and self._home.job_control.is_in_foreground() and self._home.session is not None:
            # The job stopped on a background access to the terminal, but is in the foreground by now: continue it.
            turn = self._note_sigcont(True)
            self._home.session.link.post(Signal(signo=signal.SIGCONT, info=b"", group=True, turn=turn))
            return
        if is_in_background:
            # Stop the job's other processes first.  Once the deputy has stopped, its shell may continue the job, and
            # this signal would then discard the pending SIGCONT.
            self._is_job_stopped = True
            with contextlib.suppress(ProcessLookupError):
                os.killpg(os.getpgid(self._home.pid), signo)
        if self._home.originals.stop_state.body(stopped=True):
            channel.stop(signo)

    async def _body_ended(self, event: BodyEnded, dispatcher: HomeDispatcher) -> None:
        timeout_s = _LAST_OUTPUT_S if self._home.originals.is_root_killed else None
        await _first_of(self._home.relays.written(timeout_s), self._killed.wait())
        self._home.record.ending = Ending(event.how == "exit", event.status)
        if event.orphans:
            await self._recall_orphans(dispatcher)
        with self._ending(event):
            self._home.settle(State.DEAD)
        if not event.orphans:
            self._home.remote_children.close()
            self._home.relays.close()
            self._home.originals.descendants.kill()
        else:
            self._home.remote_children.orphaned()
        await self._end_deputy(event)
        if event.orphans:
            await self._serve_orphans(dispatcher)
        self.ended.set()

    async def _recall_orphans(self, dispatcher: HomeDispatcher) -> None:
        """Have the orphans brought home, which cancels this supervisor.  Returns if they stay or have ended."""
        assert self._home.session is not None
        if not self._has_recalled_orphans:
            self._has_recalled_orphans = True
            self._home.recalls.put_nowait((self._home.session.link, RecallWanted(Cause.ORPHANS, self._home.pid), now()))
        await _first_of(self.orphans_stay.wait(), dispatcher.lost.wait(), self._killed.wait())
        self.orphans_stay.set()

    async def allows(self, wanted: RecallWanted) -> bool:
        return self.orphans_stay.is_set()

    def recall_failed(self, wanted: RecallWanted) -> None:
        if self._has_recalled_orphans:  # otherwise the host has asked, while the root lives
            self.orphans_stay.set()

    async def end_after_return(self, event: BodyEnded) -> None:
        """The orphans run at home: end the root's deputy as its body has ended."""
        self._ending(event).close()
        self._loop.add_reader(self._home.pidfd, self._killed.set)
        try:
            await self._end_deputy(event)
        finally:
            self._loop.remove_reader(self._home.pidfd)

    async def _end_deputy(self, event: BodyEnded) -> None:
        channel = self._home.originals.channel
        assert channel is not None
        allow_exit(self._home.pid)
        if self._home.originals.is_root_killed:
            self._home.originals.successor.close()
            return
        with core_directory(self._home.run_dir, self._home.pid, event.how) as core_dir:
            if event.how == "exit":
                channel.exit(event.status & 0xFF)
            else:
                channel.die(event.status if 0 < event.status < 65 else signal.SIGKILL, core_dir)
            await self._wait_for_original(is_killed=event.how != "exit" and event.status == signal.SIGKILL)

    async def _serve_orphans(self, dispatcher: HomeDispatcher) -> None:
        """Keep serving the pipes, files and deputies of the root's orphans on the host until they have ended."""
        if not self._home.originals.descendants.members:
            self._home.journal.remove(self._home.pid)
        while not self._is_gone(dispatcher):
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_WATCH_S):
                    event = await self._home.events.get()
                    if isinstance(event, DescendantGone):
                        self._home.descendant_gone(event.pid)
                    elif isinstance(event, EndOfInput | Broken | Closed):
                        self._closed.add(event.relay)
            self._poll_resources()
            self._home.originals.descendants.poll()
            self._signal_remote_children()
        self._home.originals.descendants.kill()
        await self._home.relays.written(None)

    def _original_killed(self) -> None:
        assert self._home.session is not None
        end_killed_job(self._home, self._home.session)
        self._home.originals.descendants.kill()
        allow_exit(self._home.pid)
        self._home.settle(State.DEAD)
        self.ended.set()

    async def _guest_lost(self, why: str) -> None:
        session = self._home.session
        assert session is not None
        announce_loss(self._home, self._home.points.why_none, why or "no sign of life")
        await self._home.relays.written(_LAST_OUTPUT_S)
        self._home.settle(State.DEAD)
        if session.file_server is not None:
            session.file_server.kill()
        self._home.close_resources()
        self._home.originals.descendants.kill()
        signo = fatal_signal(self._home.points.why_none)
        if signo != signal.SIGKILL and self._home.originals.channel is not None:
            with contextlib.suppress(OSError):  # it has been killed
                self._home.originals.channel.die(signo)
            await self._wait_for_original(is_killed=False)
        await self._wait_for_original(is_killed=True)
        self.ended.set()

    async def _wait_for_original(self, *, is_killed: bool) -> None:
        if self._home.originals.is_root_killed:
            return
        if (
            is_killed or self._home.originals.stop_state.follows_body
        ):  # a stopped deputy cannot act on the order to exit
            with contextlib.suppress(ProcessLookupError):
                linux_calls.pidfd_send_signal(self._home.pidfd, signal.SIGKILL if is_killed else signal.SIGCONT)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_DEPUTY_EXIT_S):
                await self._killed.wait()

    def _poll_resources(self) -> None:
        """Close in the deputies what the body has closed, so that the other end notices, and poll the kinds."""
        assert self._home.originals.deputy is not None
        for number in sorted(self._closed):
            relay = self._home.relays.find(number)
            if relay is None or relay.is_terminal:
                self._closed.discard(number)
            elif relay.is_finished:
                self._closed.discard(number)
                self._home.close_in_deputies(self._home.relays.release(relay))
        for kind in self._home.kinds:
            kind.poll()
        self._delay_exits()

    async def _watch_original(self) -> None:
        """Poll for what the deputy cannot report: a SIGSTOP, a new foreground group, or its parent's death."""
        session = self._home.session
        if session is not None and self._home.has_new_parent():
            session.link.post(Orphaned())
        match self._home.originals.stop_state.seen(stopped=state_of(self._home.pid) == "T"):
            case signal.SIGSTOP if session is not None:
                session.link.post(Signal(signo=signal.SIGSTOP, info=b""))
            case signal.SIGCONT:
                linux_calls.pidfd_send_signal(self._pidfd, signal.SIGCONT)
            case signal.SIGTSTP if self._home.originals.channel is not None:
                self._home.originals.channel.stop(signal.SIGTSTP)
        self._home.originals.descendants.poll()
        self._signal_remote_children()

    def _ending(self, ended: BodyEnded | None) -> KindContexts:
        """Enter `HomeSide.ending` of all kinds."""
        contexts = KindContexts()
        contexts.enter(kind.ending(ended) for kind in self._home.kinds)
        return contexts


async def _first_of(*waits: Coroutine[Any, Any, object]) -> None:
    tasks = [asyncio.create_task(wait, name="body ended") for wait in waits]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
