"""The home shim's message dispatcher: the only reader of the link to one guest shim.

Relay data, lease requests and the body's events are handled at once, in order.  Any other message answers the current
step of a move and waits in a short queue; when that is full, TCP slows the sender down.
"""

import asyncio
import contextlib
import logging
import math
import os
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any, get_args

from migrated.core.commit_states import State
from migrated.core.lease import renew_after_s
from migrated.core.recall import Cause
from migrated.deputy.exit_delay import living_threads
from migrated.home.forks import answer_fork
from migrated.home.recovery.terminal import show
from migrated.home.state import BodyEvent, HomeState, HostSession
from migrated.jail.path_answers import answer_about_path
from migrated.linux.clock import now
from migrated.probe.progress import STALL_S, Gauge, Stalled, unless_stalled
from migrated.relay.messages import ConfirmInput, ConfirmOutput
from migrated.wire.fork_messages import ForkWanted, GroupWanted
from migrated.wire.framing import add_part
from migrated.wire.link import LinkLost
from migrated.wire.messages import (
    BadMessage,
    BodyAsleep,
    BodyEnded,
    Captured,
    CapturedPart,
    ChildForked,
    DescendantGone,
    Failed,
    LeaseGranted,
    LeaseRequest,
    Message,
    NextIds,
    Resume,
    Resumed,
    UsageReport,
)
from migrated.wire.recall_messages import RecallWanted
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
_QUEUE_LENGTH = 16
RESUME_S = scaled(3.0)
"""How long a host that has stalled may take to resume the body."""
_POLL_S, _FORK_RETRY_S = 0.05, 0.005
_BODY_EVENTS = get_args(BodyEvent)


class GuestFailed(MosixError):
    """The host could not carry out an order; the body is as it was before."""

    def __init__(self, failed: Failed) -> None:
        super().__init__("guest-failed", failed.why)
        self.reasons = failed.reasons


class HomeDispatcher:
    """Reads one link until it is lost, and then sets `lost`.

    `screen` sees each message first, and returns True if it has dealt with it.
    """

    def __init__(self, home: HomeState, session: HostSession, screen: Callable[[Message], bool] | None = None) -> None:
        self._screen = screen
        self._home = home
        self._session, self._link, self._fence = session, session.link, session.fence
        self._handlers: dict[type[Message], list[Callable[[Any], None]]] = defaultdict(list)
        self._answers: asyncio.Queue[Message | None] = asyncio.Queue(_QUEUE_LENGTH)
        self.lost = asyncio.Event()
        self.why_lost = ""
        self.waits_for: asyncio.Event | None = None
        """No further message is handled until this is set."""
        self.ended: BodyEnded | None = None
        self._failed: Failed | None = None
        self._heartbeats = 0
        self._stalled_at_s = math.inf
        self._resuming = 0
        self._parts = bytearray()
        for kind in home.kinds:
            self._add(kind.handles, partial(kind.handle, session=session))
        self._add(home.relays.handles, home.relays.handle)
        self._add((ConfirmOutput,), partial(home.relays.confirm, session.link))
        self._add((ConfirmInput,), partial(home.relays.confirm_input, session.link))
        self._add(_BODY_EVENTS, home.events.put_nowait)
        self._add((BodyAsleep, BodyEnded, ChildForked, RecallWanted, LeaseRequest, UsageReport, Resumed), self._handle)
        self._add((ForkWanted, GroupWanted), self._answer_fork)

    def _add(self, messages: Iterable[type[Message]], handler: Callable[[Any], None]) -> None:
        for message in messages:
            self._handlers[message].append(handler)

    @property
    def has_body_ended(self) -> bool:
        """Whether the root has ended on the host.  It may have left orphans."""
        return self.ended is not None

    @property
    def is_stuck(self) -> bool:
        """Whether the host has stalled, and has not resumed the body since.  It may still renew its lease."""
        return self._resuming > 0 and now() >= self._stalled_at_s + RESUME_S

    async def until_resumed(self) -> None:
        """After a stall: return when the host has resumed the body, or `is_stuck`."""
        while self._resuming and self._stalled_at_s < math.inf and not self.is_stuck:
            await asyncio.sleep(_POLL_S)

    def heartbeats(self) -> int:
        """A Gauge of the host's work for a move."""
        return self._heartbeats

    async def run(self) -> None:
        """Read until the link is lost.  Never raises for what the peer does."""
        try:
            while True:
                await self._take(await self._link.receive(self._call_handlers))
        except LinkLost as error:
            self.why_lost = self.why_lost or error.why
        except BadMessage as error:
            self.why_lost = str(error)
        finally:
            self.lost.set()
            self._home.idle.end()
            if self._answers.full():
                self._answers.get_nowait()
            self._answers.put_nowait(None)

    async def answer[Answer: Message](self, kind: type[Answer], limit_s: float = STALL_S) -> Answer:
        """Wait for an answer of this kind.  Raises like `next_answer`."""
        while not isinstance(message := await self.next_answer(limit_s), kind):
            pass
        return message

    async def next_answer(self, limit_s: float = STALL_S, also: Iterable[Gauge] = ()) -> Message:
        """Wait for any answer, while the host's heartbeats or `also` show progress.

        Raises GuestFailed, LinkLost, Stalled.
        """
        try:
            async with unless_stalled(self.heartbeats, *also, limit_s=limit_s):
                message = await self._answers.get()
        except Stalled:
            self._stalled_at_s = now()
            raise
        if message is None:
            self._answers.put_nowait(None)
            raise LinkLost(self.why_lost)
        if isinstance(message, Failed):
            raise GuestFailed(message)
        return message

    @contextlib.contextmanager
    def explaining_failures(self) -> Iterator[None]:
        """If a step fails and the guest has reported a cause, raise that as GuestFailed: it explains more."""
        try:
            yield
        except (MosixError, OSError) as error:
            if self._failed is not None:
                raise GuestFailed(self._failed) from error
            raise

    async def resume_guest(self) -> None:
        """Cancel the pending orders: the body resumes on its host, and answers to those orders are dropped.

        They could otherwise be mistaken for answers to later orders, or fill the queue and block the guest's lease
        requests.  Raises LinkLost.
        """
        if self.lost.is_set():
            raise LinkLost(self.why_lost)
        self.post_resume()

    def post_resume(self, *, keeps_tracking: bool = False) -> None:
        """Like `resume_guest`, but does nothing if the link is lost.  See Resume for `keeps_tracking`."""
        if self.lost.is_set():
            return
        self._resuming += 1
        dropped, self._answers = self._answers, asyncio.Queue(_QUEUE_LENGTH)
        while not dropped.empty():
            dropped.get_nowait()
        self._link.post(Resume(keeps_tracking))

    def _call_handlers(self, message: Message) -> bool:
        """Returns whether the message has any, and need not wait."""
        if self.waits_for is not None:
            return False
        if not isinstance(message, LeaseRequest | UsageReport):
            self._home.idle.end()
        if error := self._session.failed_write():
            self._give_up_writer(os.strerror(error))
            return True
        if isinstance(message, RecallWanted) and (answer := answer_about_path(message, self._home.pid)):
            self._link.post(answer)
            return True
        if isinstance(message, DescendantGone) and not self._home.points.has_common_log and self._end_forked(message):
            return True
        if self._screen is not None and self._screen(message):
            return True
        handlers = self._handlers.get(type(message), ())
        if not handlers:
            return False
        if message.is_effect:  # before any handler, so that a process can never run twice
            self._home.lock.effect()
            if self._fence.intercepts(message, self._admit, is_root_dead=self._home.is_root_dead):
                return True
        self._admit(message)
        return True

    def _admit(self, message: Message) -> None:
        if not self._home.points.intercepts(message, self._deliver):
            self._deliver(message)

    def _give_up_writer(self, error: str) -> None:
        """The body has gone on from a write that has failed.  It is treated like a lost one, and no longer heard."""
        if self.why_lost:
            return
        home, self.why_lost = self._home, f"one of its writes has failed at home ({error})"
        _log.error("home.write_failed", extra={"pid": home.pid, "why": error})
        if home.session is self._session and home.state is not State.HOME:
            home.is_given_up = True
            show(home, f"process {home.pid} is ended on node {self._session.node}: {self.why_lost}.")
        self._link.close()

    def _deliver(self, message: Message) -> None:
        if not self._end_forked(message):
            for handler in self._handlers[type(message)]:
                handler(message)

    def _end_forked(self, message: Message) -> bool:
        """If it tells of the end of a child that was forked away, end that deputy, which no recovery point needs.

        If the job has a common log, the message is first held with the lines that the child may have appended.
        """
        descendants = self._home.originals.descendants
        if isinstance(message, DescendantGone) and message.pid in descendants.forked:
            descendants.body_gone(message.pid, {})
            return True
        return False

    async def _take(self, message: Message) -> None:
        if self.waits_for is not None:
            await self.waits_for.wait()
            self.waits_for = None
        if isinstance(message, CapturedPart):
            if self._resuming:
                self._parts.clear()
            else:  # the parts are answers too, so that the step can give up, and none piles up unasked
                message = add_part(self._parts, message) or CapturedPart(b"", is_last=False)
        if not self._call_handlers(message) and not self._resuming:
            if isinstance(message, Failed):
                self._failed = message
            elif isinstance(message, Captured):
                self._home.points.note_captured()
            await self._answers.put(message)

    def _answer_fork(self, request: ForkWanted | GroupWanted) -> None:
        if self.lost.is_set() or self._home.state is State.HOME:
            return
        if self._home.originals.channel is None or self._home.session is not self._session:  # no deputy is ready yet
            asyncio.get_running_loop().call_later(_FORK_RETRY_S, self._answer_fork, request)
        else:
            self._link.post(answer_fork(self._home, request))

    def _handle(self, message: Message) -> None:
        match message:
            case BodyEnded():
                self.ended = message
            case ChildForked():
                self._home.remote_children.exist = True
                if self._home.is_away:
                    self._home.remote_children.ensure_proxy()
                self._home.recalls.put_nowait((self._link, RecallWanted(Cause.NO_PID, self._home.pid), now()))
            case RecallWanted():
                self._home.recalls.put_nowait((self._link, message, now()))
            case LeaseRequest(number=number):
                self._home.lease.answered(now())
                if number:
                    self._link.post(LeaseGranted(number=number))
                    self._home.send_settings()
                else:
                    self._heartbeats += 1
            case UsageReport():
                self._check_idle(message)
                self._home.description.usage = message
                if self._home.is_away:
                    self._follow_ids(message)
            case Resumed():
                self._resuming -= 1
                if not self._resuming:
                    self._stalled_at_s = math.inf

    def _check_idle(self, usage: UsageReport) -> None:
        """A moved job is idle at home if its usage is unchanged, and its deputies have not run."""
        home = self._home
        if usage == home.description.usage and home.is_away and not self._session.is_standing:
            home.idle.check(self._threads_at_home, renew_after_s(home.spec.lease_s), parent=home.tree.facts.ppid)
        else:
            home.idle.end()

    def _threads_at_home(self) -> Iterator[int]:
        for pid in self._home.deputies:
            yield from living_threads(pid)

    def _follow_ids(self, usage: UsageReport) -> None:
        home, living = self._home, [*usage.members, *usage.threads]
        home.ids_away.update(living)
        if usage.last_id and (ids := home.id_claim.follow(usage.last_id, living)):
            home.remote_pids = ids
            self._link.post(NextIds(ids.start))


Dispatch = Callable[[HostSession], HomeDispatcher]
"""Starts the dispatcher of a new session."""
