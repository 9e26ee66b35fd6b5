"""What a round needs of a running batch or job."""

import os
from abc import ABC, abstractmethod

from omlab.node_root import ORDINARY_UID
from tests.soak.combinations.plans import Step
from tests.soak.combinations.stage import Stage


class Work(ABC):
    """It starts when it is made, in the new directory `top` of home, and then waits at the gate "go"."""

    def __init__(self, stage: Stage, top: str) -> None:
        self.stage, self.top = stage, stage.home.path_of(top)
        self.counts = False
        """Whether any of it has been placed, moved or saved."""
        (self.top / "gates").mkdir(parents=True)
        os.chown(self.top, ORDINARY_UID, -1)

    def open_gate(self, name: str) -> None:
        """Make a file for which the workers look, such as "go" or "end"."""
        (self.top / "gates" / name).touch()

    def is_open(self, gate: str) -> bool:
        return (self.top / "gates" / gate).exists()

    def away(self) -> dict[int, str]:
        """Those of `workers` that are on the host."""
        return {pid: way for pid, way in self.workers().items() if self.stage.is_away(pid)}

    @abstractmethod
    def workers(self) -> dict[int, str]:
        """The PIDs of the living workers, each with the way in which it was to leave home."""

    @abstractmethod
    def has_started(self) -> bool: ...

    @abstractmethod
    def move_away(self) -> None:
        """Move the workers that are to be moved.  One that is refused stays at home."""

    @abstractmethod
    def has_output(self) -> bool: ...

    @abstractmethod
    def take(self, step: Step) -> None:
        """Carry out a step that only this sort of work has."""

    @abstractmethod
    def note_crash(self) -> None:
        """The host is cut off, and is about to crash."""

    @abstractmethod
    def crashed(self) -> set[int]:
        """The workers that may have been on the host, or on their way there, when it crashed."""

    @abstractmethod
    def was_killed(self, pid: int) -> bool: ...

    @abstractmethod
    def is_over(self) -> bool: ...

    @abstractmethod
    def differences(self) -> list[str]:
        """The verdict of its oracle.  Call it once, when it is over."""

    @abstractmethod
    def close(self) -> None:
        """Kill what is left of it."""
