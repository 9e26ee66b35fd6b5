"""The entries of a node's timeline, as the catcher tells the daemon and the verb `timeline` reports them."""

from typing import Annotated, Final, Literal

import msgspec

FILE_CHARACTERS: Final = 160
_Seconds = Annotated[float, msgspec.Meta(ge=0, le=1e15)]


class JobStay(msgspec.Struct, frozen=True):
    """The time that a job spends on one node. `pid` and `began` identify it; times are on its home's monotonic clock.

    `how` it came there; `node` is 0 at home. `file`: what it works on, according to its command line; empty if that is
    unknown or the caller may not see it. `ended`: null while it lasts. `cpu_s`: of a placed job that has ended there,
    with that of its children.
    """

    pid: int
    began: _Seconds
    how: Literal["started", "placed", "moved", "returned"]
    node: int
    uid: int
    program: Annotated[str, msgspec.Meta(max_length=64)]
    file: Annotated[str, msgspec.Meta(max_length=FILE_CHARACTERS)] = ""
    ended: _Seconds | None = None
    cpu_s: _Seconds | None = None


class TimelinePage(msgspec.Struct, frozen=True):
    """The stays that have begun or ended since the caller's `after`, and the time `now`.

    `serial` is the next `after`, for as long as `life` stays the same. `has_more`: not all fitted into this answer.
    """

    life: Annotated[str, msgspec.Meta(max_length=64)]
    serial: int
    has_more: bool
    now: _Seconds
    stays: list[JobStay]
