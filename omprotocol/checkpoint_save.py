"""What a command asks of a checkpoint's writer, and what it learns from it."""

import enum
from collections.abc import Mapping
from typing import Any, NamedTuple


class SaveKind(enum.StrEnum):
    """What the job does once it is saved.  CHECK only finds out whether a save would succeed."""

    RUN = "run"
    STOP = "stop"
    EXIT = "exit"
    CHECK = "check"


class SaveFindings(NamedTuple):
    """What a successful save or check has found out about the job.  These are fields of the writer's result."""

    unprotected: list[str]
    """A clause for each file that a restart may need, and could not put back."""
    shared: list[str]
    """A clause for each thing that it shares with other processes, and that would make a restart wrong."""
    gets_hangup: bool
    """Whether the end of its terminal would reach one of its processes."""
    copy_limit_bytes: int
    notices: list[str]
    """Sentences for the user."""

    @classmethod
    def from_result(cls, result: Mapping[str, Any]) -> SaveFindings:
        """Take them from the writer's result."""
        return cls(*(result[name] for name in cls._fields))
