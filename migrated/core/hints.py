"""What a balancer passes to the next node's balancer about a process that it sends, by way of home and the offer.

Hints are only advice: false ones achieve nothing except that a process is moved a little sooner or later.
"""

from typing import Annotated, Literal

import msgspec

Seconds = Annotated[float, msgspec.Meta(ge=0, le=1e12)]


class Hints(msgspec.Struct, frozen=True):
    """The balancing history of a process.  All fields have their defaults if no balancer sent the process.

    `ask_id`: the id of the balancer's request that the target node has granted.  `cpu_s`, `age_s`: the process's CPU
    time, scaled to the standard processor, and its age.  `left`: the nodes it has left, and how many seconds ago.
    `locked` and the decay of its statistics are set by its user.  `is_urgent`: it could use up its node's memory if
    it ran on during the move.  `asked_cpus`, `asked_bytes`: its share of what its Slurm job
    has asked for.  `launchers`: the members of its tree that must come home before they start another process.
    """

    ask_id: Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)] = 0
    cpu_s: Seconds = 0.0
    age_s: Seconds = 0.0
    left: Annotated[tuple[tuple[int, Seconds], ...], msgspec.Meta(max_length=16)] = ()
    locked: bool = False
    decay: Literal["cpujob", "iojob", "slow", "fast", "own"] = "slow"
    own_rate: Annotated[int, msgspec.Meta(ge=0, le=1000)] = 975
    own_interval_s: Annotated[int, msgspec.Meta(ge=1, le=65535)] = 2
    is_urgent: bool = False
    asked_cpus: Annotated[int, msgspec.Meta(ge=0, le=1 << 30)] = 0
    asked_bytes: Annotated[float, msgspec.Meta(ge=0)] = 0.0
    launchers: Annotated[tuple[int, ...], msgspec.Meta(max_length=64)] = ()


NO_HINTS = Hints()
