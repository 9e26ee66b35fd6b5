"""Keeps the file operations that pass a turn from overtaking what travels on the link: the job's output.

A *sync point* is a change of a file or an unlock by a job whose output is not yet written at home. The FUSE proxy
holds such an operation until it is. See docs/dev/order.md.
"""

import asyncio
import contextlib
import enum
import mmap
import select
import socket
import struct
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from migrated.mfs.protocol.job_slots import JOB_SLOTS

_QUESTION: Final = struct.Struct("=QQ?")
_ANSWER: Final = struct.Struct("=Q?")

AfterOutput = Callable[[Callable[[], None], Callable[[], None], bool], None]
"""Calls its first argument when the job's output is written, and before that its second if a reader stalls.

The third says whether the operation changes a name or releases a lock.
"""


class Guarded(enum.IntEnum):
    """Which operations of a job must wait for the output that its shim has read."""

    NOTHING = 0
    NAMES = 1
    """Changes of names, and unlocks."""
    CHANGES = 2


class SyncPoints:
    """The shim creates this object, and forks the proxy with `for_proxy`. A moved job has the number 0."""

    def __init__(self) -> None:
        self._shims_end, self.proxys_end = socket.socketpair(type=socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
        self._is_served, self._guards = mmap.mmap(-1, JOB_SLOTS), mmap.mmap(-1, JOB_SLOTS)
        self._outputs = select.epoll()
        self._guarded: dict[int, AfterOutput] = {}

    @property
    def for_proxy(self) -> set[int]:
        """The descriptors that the proxy needs."""
        return {self.proxys_end.fileno(), self._outputs.fileno()}

    def close(self) -> None:
        """Close all descriptors."""
        self._shims_end.close()
        self.proxys_end.close()
        self._outputs.close()

    @contextlib.contextmanager
    def guarding_output(self, job: int, readable: int, after: AfterOutput) -> Iterator[Callable[[Guarded], None]]:
        """In the shim's loop: meanwhile, the job has sync points.

        The descriptor `readable` tells of output that the shim has not read. The function that is yielded sets what
        must wait for the output that it has read.
        """

        def tell(guarded: Guarded) -> None:
            if job in self._guarded:
                self._guards[job % JOB_SLOTS] = guarded

        asyncio.get_running_loop().add_reader(self._shims_end, self._take_questions)
        self._outputs.register(readable, select.EPOLLIN)
        self._guarded[job] = after
        self.pause(job, is_paused=False)
        try:
            yield tell
        finally:
            self.pause(job, is_paused=True)
            del self._guarded[job]
            self._outputs.unregister(readable)

    def pause(self, job: int, *, is_paused: bool) -> None:
        """In the shim: suspend the job's sync points, before the loop waits for a call or the death of its body."""
        if job in self._guarded:
            self._is_served[job % JOB_SLOTS] = not is_paused

    def _take_questions(self) -> None:
        with contextlib.suppress(BlockingIOError):
            while question := self._shims_end.recv(_QUESTION.size):
                unique, job, is_name = _QUESTION.unpack(question)
                if job in self._guarded:
                    self._guarded[job](
                        partial(self._answer, unique, False), partial(self._answer, unique, True), is_name
                    )

    def _answer(self, unique: int, is_stalled: bool) -> None:
        with contextlib.suppress(BlockingIOError):  # the proxy asks again, unless it has ended
            self._shims_end.send(_ANSWER.pack(unique, is_stalled))

    def is_served(self, job: int) -> bool:
        """Whether the job has sync points now. This and the following methods run in the proxy."""
        return bool(self._is_served[job % JOB_SLOTS])

    def may_have_output(self, job: int, *, is_name: bool) -> bool:
        """Output passes from its descriptor to the shim, so the two are checked in that order."""
        return bool(self._outputs.poll(0, 1)) or self._guards[job % JOB_SLOTS] >= (
            Guarded.NAMES if is_name else Guarded.CHANGES
        )

    def ask(self, unique: int, job: int, *, is_name: bool) -> bool:
        """Have the shim synchronize the job, for the FUSE request `unique`. False if the shim has ended."""
        try:
            with contextlib.suppress(BlockingIOError):  # the caller asks again
                self.proxys_end.send(_QUESTION.pack(unique, job, is_name))
        except ConnectionError:
            return False
        return True

    def answers(self) -> Iterator[tuple[int, bool]]:
        """The requests for which the shim has done that, or with True: for which a reader at home keeps it waiting."""
        with contextlib.suppress(BlockingIOError, ConnectionError):
            while answer := self.proxys_end.recv(_ANSWER.size):
                yield _ANSWER.unpack(answer)
