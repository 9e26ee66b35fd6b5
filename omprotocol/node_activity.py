"""What a node has been doing in the last minutes, as the daemons tell each other and `node.details` reports it."""

from typing import Annotated, Final, Literal

import msgspec

LOAD_STEP_S: Final = 5.0
LOAD_STEPS: Final = 60
EventKind = Literal["moved", "failed", "started", "recovered", "lost"]
_Name = Annotated[str, msgspec.Meta(max_length=64)]
_Amount = Annotated[float, msgspec.Meta(ge=0, le=1e15)]


class NodeEvent(msgspec.Struct, frozen=True):
    """A move, or a series: of moves to `target` that failed with the error code `cause`, of placed starts, or of jobs
    that were recovered or lost after the loss of their host `target`.

    `count` is the length of the series and `span_s` its duration; the other fields describe its latest member.
    `hosts`: the number of nodes that the starts went to. `uid`: the owner of the lost or recovered jobs, if known.
    """

    kind: EventKind
    age_s: _Amount
    home: int
    target: int
    command: _Name
    count: int = 1
    span_s: _Amount = 0.0
    hosts: int = 1
    pid: int = 0
    origin: int = 0
    by_balancer: bool = False
    frozen_ms: int = 0
    cause: _Name = ""
    uid: int | None = None


class WaitingJobs(msgspec.Struct, frozen=True):
    """The process trees of one home that are frozen because `host` cannot be reached.

    `recoverable` of them have a recovery point. `kept_for_s`: the time until the first of the others is killed; null if
    there is none, or that is not known.
    """

    host: int
    count: int
    kept_for_s: _Amount | None = None
    recoverable: int = 0


class NodeActivity(msgspec.Struct, frozen=True):
    """`loads`: the load in per cent of the node's CPUs, every five seconds, oldest first.

    `starts_per_s`: the rate at which its programs are placed. `lent`, `owner_active`: as in `balancing.lending`.
    `recoverable`: its jobs away that would survive the loss of their host, and `repeat_s` the most work that one would
    repeat. `unrecoverable`: the others, by `why_lost_code`.
    """

    drained: bool = False
    lent: bool = False
    owner_active: bool = False
    loads: Annotated[list[int], msgspec.Meta(max_length=LOAD_STEPS)] = []
    starts_per_s: _Amount = 0.0
    waiting: list[WaitingJobs] = []
    recoverable: int = 0
    repeat_s: _Amount = 0.0
    unrecoverable: dict[_Name, int] = {}
