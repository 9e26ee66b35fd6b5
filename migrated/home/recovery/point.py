"""What the ledger and a recovery need of a recovery point.

A `SavedPoint` is a captured tree (saved_point.py).  An `ExecPoint` is the start of a placed job (placer/exec_point.py).
"""

import abc
from collections.abc import Iterable
from typing import ClassVar, NamedTuple

from migrated.core.recovery.treatment import Treatment
from migrated.wire.messages import Message
from omprotocol.reason import Reason


class EndingSignal(NamedTuple):
    """A signal to the process `pid`, which was first sent at `sent_s`."""

    signo: int
    pid: int
    sent_s: float


class RecoveryPoint(abc.ABC):
    """A state in which the job can go on at home, and what home has sent the job since."""

    asleep_s: ClassVar[float]
    """How long the job must sleep before its held output is passed on."""
    outlasts_restore: ClassVar[bool]
    """Whether it stays valid when a restore in place begins to change the deputies."""

    # While it is valid.

    @abc.abstractmethod
    def review(self, message: Message, usual: Treatment | Reason) -> Treatment | Reason:
        """How to handle a message from the host, or why it voids this point.  `usual`: what traffic.py says."""

    @abc.abstractmethod
    def log(self, message: Message, usual: Treatment | Reason) -> Reason | None:
        """Keep a message to the host that a recovery must make up for.  Returns why it voids this point instead."""

    @property
    @abc.abstractmethod
    def is_filling_up(self) -> bool:
        """Whether its log calls for a new point."""

    @abc.abstractmethod
    def needs_deputy(self, pid: int) -> bool:
        """Whether a recovery would need this deputy."""

    @abc.abstractmethod
    def ending_signals(self) -> list[EndingSignal]:
        """The logged signals that could end one of its processes after a recovery."""

    @abc.abstractmethod
    def is_ended_by(self, pid: int, signals: Iterable[int]) -> bool:
        """Whether one of these signals could end its process `pid` after a recovery."""

    # A recovery, in this order.

    @property
    @abc.abstractmethod
    def memory_bytes(self) -> int:
        """The memory that `restore` fills."""

    @abc.abstractmethod
    def check(self) -> None:
        """Raise MosixError or OSError if `restore` cannot succeed.  Changes nothing."""

    @abc.abstractmethod
    async def restore(self) -> bool:
        """The body is fenced, and its files are undone: let the job run at home, in the state HOME.

        Returns whether the shim must go on supplying its input.  After an exception the job is lost.
        """

    def close(self) -> None:
        """Free what it holds.  Idempotent."""
        return
