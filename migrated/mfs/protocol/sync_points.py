"""Keeps the file operations that pass a turn from overtaking what travels on the link: offsets and output.

Taking or releasing a lock, and making or removing a name, are *sync points*. The FUSE proxy holds such an operation
until the job's shim has exchanged its news with home. See docs/dev/order.md.
"""

from __future__ import annotations

import asyncio
import contextlib
import enum
import mmap
import socket
import struct
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from migrated.mfs.protocol.job_slots import JOB_SLOTS

_QUESTION: Final = struct.Struct("=QQ")
_ANSWER: Final = struct.Struct("=Q")

Synchronize = Callable[[Callable[[], None]], None]
"""Exchanges a job's news with home, and then calls its argument. Must not block."""


class SyncScope(enum.IntEnum):
    """Which operations of a job are sync points."""

    NONE = 0
    UNLOCKS = 1
    LOCKS_AND_NAMES = 2


class SyncPoints:
    """The shim creates this object, and forks the proxy with `proxys_end`. A moved job has the number 0."""

    def __init__(self) -> None:
        self._shims_end, self.proxys_end = socket.socketpair(type=socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
        self._scopes = mmap.mmap(-1, JOB_SLOTS)
        self._jobs: dict[int, tuple[SyncScope, Synchronize]] = {}

    def close(self) -> None:
        """Close both ends."""
        self._shims_end.close()
        self.proxys_end.close()

    @contextlib.contextmanager
    def serving(self, job: int, scope: SyncScope, synchronize: Synchronize) -> Iterator[None]:
        """In the shim's loop: meanwhile, call `synchronize` at each sync point of the job."""
        asyncio.get_running_loop().add_reader(self._shims_end, self._take_questions)
        self._jobs[job] = scope, synchronize
        self.pause(job, is_paused=False)
        try:
            yield
        finally:
            self.pause(job, is_paused=True)
            del self._jobs[job]

    def pause(self, job: int, *, is_paused: bool) -> None:
        """In the shim: suspend the job's sync points, before the loop waits for a call or the death of its body."""
        if job in self._jobs:
            self._scopes[job % JOB_SLOTS] = SyncScope.NONE if is_paused else self._jobs[job][0]

    def _take_questions(self) -> None:
        with contextlib.suppress(BlockingIOError):
            while question := self._shims_end.recv(_QUESTION.size):
                unique, job = _QUESTION.unpack(question)
                if job in self._jobs:
                    self._jobs[job][1](partial(self._answer, unique))

    def _answer(self, unique: int) -> None:
        with contextlib.suppress(BlockingIOError):  # the proxy hangs or has ended, and its wait has a deadline
            self._shims_end.send(_ANSWER.pack(unique))

    def scope_of(self, job: int) -> int:
        """The job's SyncScope. This and the following methods run in the proxy."""
        return self._scopes[job % JOB_SLOTS]

    def ask(self, unique: int, job: int) -> bool:
        """Have the shim synchronize the job, for the FUSE request `unique`. False if the shim hangs or has ended."""
        try:
            self.proxys_end.send(_QUESTION.pack(unique, job))
        except (BlockingIOError, ConnectionError):
            return False
        return True

    def answers(self) -> Iterator[int]:
        """The requests for which the shim has done that."""
        with contextlib.suppress(BlockingIOError, ConnectionError):
            while answer := self.proxys_end.recv(_ANSWER.size):
                yield _ANSWER.unpack(answer)[0]
