"""The reasons for which a subtree stays for now, although it could move.

The daemon and the simulator put the facts into `ProcessSample.circumstances`, and ask before each `Tick`.  So the
daemon need not survey a subtree that stays anyway.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from balancer.candidates import LOCKED
from balancer.events import ProcessSample
from balancer.reasons import NotMoved
from balancer.runs import TOO_SHORT
from omprotocol.reason import reworded

YOUNG_S: Final = 2.0
"""A younger process stays at home if it is expected to end too soon for a move to pay."""
IMPORTS_S: Final = 1.0
"""The CPU time within which a pool's worker usually opens its semaphores, which would recall it from another node."""
IMPORTING_S, IMPORTING_READS = 2.0, 20
"""A process is taken to import if it has used less CPU time, and made so many reads since its last sample."""
PASS_S: Final = 2.0
"""The CPU time below which a compiler's pass or a placed job is not moved: that effort places a dozen programs."""
PLACING_S: Final = 3.0
"""For so long after the start of a job, further jobs are expected."""
STARTING_WORKER: Final = NotMoved.STARTING_WORKER()
IMPORTING: Final = NotMoved.IMPORTING()
PASS_OF_PLACEABLE: Final = NotMoved.PLACED_INSTEAD()
IsTooShort = Callable[[ProcessSample, float], bool]
"""See `balancer.runs.Runs.is_too_short`."""


class NodeMoment(NamedTuple):
    """What the vetoes need of the node.  `are_jobs_starting`: placement can still fill the other nodes."""

    now: float
    is_too_short: IsTooShort | None = None
    are_jobs_starting: bool = True


def index_of_main(members: Sequence[ProcessSample]) -> int:
    """Finds the member that stands for a subtree: the busy one with the most CPU time."""
    return max(range(len(members)), key=lambda i: (not members[i].is_idle, members[i].cpu_s))


def may_be_starting(sample: ProcessSample, moment: NodeMoment) -> bool:
    """Whether the `Circumstances` of its start can decide anything, and so are worth reading."""
    return sample.cpu_s < max(IMPORTS_S, IMPORTING_S, PASS_S) and not _is_too_short(sample, moment)


def _is_too_short(sample: ProcessSample, moment: NodeMoment) -> bool:
    is_young = bool(sample.program) and sample.age_s < YOUNG_S
    return is_young and moment.is_too_short is not None and moment.is_too_short(sample, moment.now)


def vetoes_of(members: Sequence[ProcessSample], moment: NodeMoment, *, is_at_risk: bool = False) -> Iterator[str]:
    """Why a subtree, whose root comes first, stays for now.  A decision needs only the first reason.

    One that `is_at_risk` of using up the node's memory is never too young.
    """
    main = members[index_of_main(members)]
    for one in members:
        yield from filter(None, (one.circumstances.failed_move, one.circumstances.recall))
    if main.program and len(members) > 1 and any(one.circumstances.renews_shared_memory for one in members):
        yield NotMoved.NEW_SHARED_MEMORY()
    if not is_at_risk:
        yield from _of_youth(main, moment)
        if main.program and members[0].circumstances.is_unproven_stage:
            yield NotMoved.STARTING_STAGE()


def _of_youth(sample: ProcessSample, moment: NodeMoment) -> Iterator[str]:
    known = sample.circumstances
    if _is_too_short(sample, moment):
        yield TOO_SHORT
    if sample.cpu_s < IMPORTS_S and known.lacks_semaphores:
        yield STARTING_WORKER
    is_reading_modules = sample.cpu_s < IMPORTING_S and known.module_reads >= IMPORTING_READS
    if sample.program and is_reading_modules and sample.recent_tasks is None and not sample.is_streaming:
        yield IMPORTING
    if sample.cpu_s < PASS_S and (known.is_placed_guest or (known.is_of_placed_program and moment.are_jobs_starting)):
        yield PASS_OF_PLACEABLE


def obstacles_of(sample: ProcessSample, surveyed: str, moment: NodeMoment) -> list[str]:
    """All that keeps a process here, for an explanation.  `surveyed`: why it cannot move, which explains a failure."""
    vetoes = [why for why in vetoes_of([sample], moment) if not (surveyed and NotMoved.MOVE_FAILED.is_among([why]))]
    exempt = sample.exempt and reworded(sample.exempt, f"the balancer leaves it alone because {sample.exempt}")
    return list(filter(None, (surveyed, *vetoes, LOCKED if sample.locked else "", exempt)))
