"""Divides a standing link into one link for each job, so that the code for ordinary guests can serve placed ones."""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager

from migrated.mfs.protocol.sync_points import AfterOutput, Guarded
from migrated.wire.framing import unpack
from migrated.wire.link import Link, LinkLost
from migrated.wire.message_link import Handle, MessageLink
from migrated.wire.messages import Message
from migrated.wire.placement_messages import ForJob, enclose


class JobLinks:
    """The open links of the jobs on one standing link.  Pass `deliver` to that link's `receive`."""

    def __init__(self, link: Link) -> None:
        self.link = link
        self.by_job: dict[int, JobLink] = {}

    def open(self, job: int) -> JobLink:
        """The link of a new job."""
        self.by_job[job] = link = JobLink(self, job)
        return link

    def deliver(self, message: Message) -> bool:
        """Hand an envelope to its job, or drop it if that job's link is closed.  False for any other message."""
        if not isinstance(message, ForJob):
            return False
        if (link := self.by_job.get(message.job)) is not None:
            link.deliver(message.body)
        return True

    def end(self, why: str) -> None:
        """The standing link is gone.  Each job's `receive` raises LinkLost after the messages that have arrived."""
        for link in list(self.by_job.values()):
            link.end(why)


class JobLink(MessageLink):
    """One job's share of a standing link.  Outages and the write barrier are left to that link.

    Messages that the job has not received yet are kept, so that it holds up no other job.  Relays limit their amount.
    """

    def __init__(self, links: JobLinks, job: int) -> None:
        self.updates: Callable[[], Iterable[Message]] = tuple
        self.on_post = None
        self.bytes_sent = self.bytes_received = 0
        self._links, self._standing, self.job = links, links.link, job
        self.order = links.link.order
        self._arrived: deque[bytes] = deque()
        self._next: Message | Exception | None = None
        self._receiver: tuple[Handle | None, asyncio.Future[None]] | None = None
        self._why_ended: str | None = None

    @property
    def is_closed(self) -> bool:
        return self._why_ended is not None or self._standing.is_closed

    @property
    def is_connected(self) -> bool:
        return self._why_ended is None and self._standing.is_connected

    @property
    def is_full(self) -> bool:
        return self._standing.is_full

    @property
    def is_behind(self) -> bool:
        return self._standing.is_behind

    async def send(self, message: Message) -> None:
        if self.is_closed:
            raise LinkLost(self._why_ended or "it is closed")
        await self._standing.send(self._envelope(message))

    def post(self, message: Message, *, overtakes: bool = False) -> None:
        if self.on_post is not None:
            self.on_post(message)
        if not self.is_closed:
            self._standing.post(self._envelope(message), overtakes=overtakes)

    def guarding_output(self, readable: int, after: AfterOutput) -> AbstractContextManager[Callable[[Guarded], None]]:
        return self._standing.guarding_output(readable, after, self.job)

    def pause_sync_points(self, *, is_paused: bool) -> None:
        self._standing.pause_sync_points(self.job, is_paused=is_paused or self.is_closed)

    async def receive(self, handle: Handle | None = None) -> Message:
        while not self._consume_arrived(handle):
            if self._why_ended is not None:
                raise LinkLost(self._why_ended)
            self._receiver = handle, (woken := asyncio.get_running_loop().create_future())
            try:
                await woken
            finally:
                self._receiver = None
        taken, self._next = self._next, None
        if isinstance(taken, Exception):
            raise taken
        assert taken is not None
        return taken

    async def caught_up(self) -> None:
        await self._standing.caught_up()

    async def delivered(self) -> None:
        if not self.is_closed:
            await self._standing.delivered()

    def close(self) -> None:
        """End this job's link.  The peer still gets what was posted."""
        if not self.is_closed:
            self._standing.post(ForJob(self.job))
        self.end("it is closed")
        self.pause_sync_points(is_paused=True)

    async def finish(self, timeout_s: float) -> None:
        self.close()

    def deliver(self, body: bytes) -> None:
        """Take the body of an envelope."""
        if not body:
            self.end("the other side ended it")
            return
        self._arrived.append(body)
        self.bytes_received += len(body)
        if self._receiver is not None:
            handle, woken = self._receiver
            if not woken.done() and self._consume_arrived(handle) and not woken.done():
                woken.set_result(None)

    def end(self, why: str) -> None:
        """Take no further messages, and tell the peer nothing."""
        self._why_ended = self._why_ended or why
        self._links.by_job.pop(self.job, None)
        if self._receiver is not None and not self._receiver[1].done():
            self._receiver[1].set_result(None)

    def _envelope(self, message: Message) -> ForJob:
        if message.is_observable:
            self._standing.announce()
            for first in self.updates():
                self.post(first)
        body = enclose(message)
        self.bytes_sent += len(body)
        return ForJob(self.job, body)

    def _consume_arrived(self, handle: Handle | None) -> bool:
        """Offer messages to `handle` until one is for the caller of `receive`.  Returns whether one is."""
        try:
            while self._next is None and self._arrived:
                message = unpack(self._arrived.popleft())
                if handle is None or not handle(message):
                    self._next = message
        except Exception as error:
            self._next = error
        return self._next is not None
