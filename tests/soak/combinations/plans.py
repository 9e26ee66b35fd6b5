"""What happens in a round: which jobs and batches run on one host, and what is done to them and when.  Pure."""

import random
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from tests.soak.combinations.batches.kinds import KINDS, WORKERS
from tests.soak.combinations.jobs.combination import BALANCED, Combination, draw_combination
from tests.soak.combinations.jobs.events import EVENTS, SIGNALS
from tests.support.placed_lab import PATIENT

CUT_MIN_S = 2.0
_OF_NODES = "cut", "crash", "return", "busy", "slow"
JOB_ACTIONS = *_OF_NODES, "finish", *EVENTS, *SIGNALS
_SERIES, _PLANNED_IN_SERIES = 25, 19
"""The last seeds of each series are for the balancer.  They follow each other, since they need another cluster."""


class Timing(NamedTuple):
    """The time-outs of a lab, and the outages that suit them."""

    settings: str
    recover_after_s: float
    cut_max_s: float


TIMINGS = {
    "short": Timing(f"{PATIENT}[migration]\nlease_s = 3\nrecover_after_s = 4.3\npoint_share = 0.1\n", 4.3, 12.0),
    "real": Timing("", 60.0, 90.0),
}


class BatchPlan(NamedTuple):
    kind: str
    ways: tuple[str, ...]
    """How each worker starts: "placed", "moved", at "home", or "late": at home by a step "join", without pauses."""
    pause_s: float = 0.3
    rerun: str = "home"
    """How a killed worker starts again: at "home" without pauses, or "placed" if the host can be reached."""


class Step(NamedTuple):
    at_s: float
    """Counted from the first output of the round's work, without the time that steps take."""
    action: str
    """Of the nodes: "cut", "crash", "return" after either, "busy", and "slow", which limits the link from the start,
    so that memory is compressed.  Of any work: "finish", which lets it end.  Of a job: one of `EVENTS` or `SIGNALS`.
    Of a batch: "wc", "cp", "tail", "join".  Of its worker: "KILL", "TERM"."""
    work: int = 0
    worker: str = "a"


class RoundPlan(NamedTuple):
    works: tuple[Combination | BatchPlan, ...]
    steps: tuple[Step, ...]
    """In the order of their times."""

    @property
    def is_balanced(self) -> bool:
        return any(isinstance(work, Combination) and work.way == BALANCED for work in self.works)

    def steps_of(self, number: int) -> list[Step]:
        return [step for step in self.steps if step.work == number or step.action in _OF_NODES]

    def title(self, number: int) -> str:
        """That of a job ends with its name, which `named_round` takes."""
        work, steps = self.works[number], [f"{step.at_s:.1f}:{step.action}" for step in self.steps_of(number)]
        if isinstance(work, Combination):
            return f"job {number}: {','.join([*work, *steps])}"
        return f"batch {number}: {work.kind}, {' and '.join(work.ways)}, {' '.join(steps)}"

    def has_job_with(self, words: Iterable[str]) -> bool:
        jobs = [(number, work) for number, work in enumerate(self.works) if isinstance(work, Combination)]
        return any({*job, *(step.action for step in self.steps_of(number))} >= {*words} for number, job in jobs)

    def __str__(self) -> str:
        return "\n".join(f"  {self.title(number)}" for number in range(len(self.works)))


def named_round(name: str) -> RoundPlan:
    """The round of one job.  Raises ValueError."""
    parts = [part.rpartition(":") for part in name.split(",")]
    steps = [Step(float(at_s), action) for at_s, _, action in parts if at_s]
    if unknown := [step.action for step in steps if step.action not in JOB_ACTIONS]:
        raise ValueError(f"'{unknown[0]}' is no step of a job")
    return RoundPlan((Combination.of(word for at_s, _, word in parts if not at_s),), _in_order(steps))


def _in_order(steps: Iterable[Step]) -> tuple[Step, ...]:
    return tuple(sorted(steps, key=lambda step: step.at_s))


class _Outage(NamedTuple):
    up_since_s: float
    begin_s: float
    end_s: float


def draw_round(seed: int, timing: Timing, jobs: int = 2, batches: int = 2) -> RoundPlan:
    """One or two outages of the host, with other steps before, during and between them."""
    rng = random.Random(seed)
    if is_balanced := jobs > 0 and seed % _SERIES >= _PLANNED_IN_SERIES:
        jobs, batches = 1, 0
    steps, outages, end_s = [], [], 0.0
    for _ in range(rng.choice((1, 2))):
        begin_s = end_s + rng.uniform(0.5, 14.0)
        outages.append(_Outage(end_s, begin_s, end_s := begin_s + _draw_outage_s(rng, timing.cut_max_s)))
        steps += [Step(begin_s, rng.choice(("cut", "cut", "crash"))), Step(end_s, "return")]
    if rng.random() < 0.25:
        steps.append(Step(_draw_moment_s(rng, outages), "busy"))
    works: list[Combination | BatchPlan] = []
    for number in range(jobs):
        works.append(draw_combination(rng, is_balanced=is_balanced))
        steps += _draw_job_steps(rng, number, outages)
        steps += _draw_signal(rng, number, steps)
    for number in range(jobs, jobs + batches):
        works.append(batch := _draw_batch(rng))
        steps += _draw_batch_steps(rng, number, batch, outages)
    if rng.random() < 0.3:
        steps.append(Step(0.0, "slow"))
    return RoundPlan(tuple(works), _in_order(steps))


def _draw_job_steps(rng: random.Random, number: int, outages: list[_Outage]) -> Iterator[Step]:
    """Many events bring workers home, so a move mostly follows.  Half of the jobs are told to end during an outage."""
    for outage in outages:
        actions = rng.choices(list(EVENTS), k=rng.choice((0, 1, 1, 2)))
        actions += ["move"] * (bool(actions or outage.up_since_s) and rng.random() < 0.7)
        actions += ["point"] * (rng.random() < 0.3)
        times_s = sorted(rng.uniform(outage.up_since_s, outage.begin_s) for _ in actions)
        yield from (Step(at_s, action, number) for at_s, action in zip(times_s, actions, strict=True))
    if rng.random() < 0.5:
        yield Step(outages[-1].begin_s + rng.uniform(-0.3, 1.0), "finish", number)


def _draw_signal(rng: random.Random, number: int, steps: list[Step]) -> list[Step]:
    """A third of the jobs get one.  Most come just after the beginning of another step, such as a move or a cut."""
    if rng.random() > 1 / 3:
        return []
    other = rng.choice([step for step in steps if step.work == number or step.action in _OF_NODES])
    return [Step(other.at_s + rng.uniform(0, rng.choice((0.5, 1.5, 6.0))), rng.choice(list(SIGNALS)), number)]


def _draw_batch_steps(rng: random.Random, number: int, plan: BatchPlan, outages: list[_Outage]) -> Iterator[Step]:
    looks = ("wc", "cp", "tail") if KINDS[plan.kind].shared else ("wc", "cp")
    actions = [rng.choice(looks) for _ in range(rng.choice((0, 0, 1, 3)))]
    actions += ["join"] * ("late" in plan.ways) + ["finish"] * (rng.random() < 0.15)
    yield from (Step(_draw_moment_s(rng, outages), action, number) for action in actions)
    away = [worker for worker, way in zip(WORKERS, plan.ways, strict=False) if way in ("placed", "moved")]
    for _ in range(rng.choice((0, 0, 0, 1, 2, 3, 3))):
        yield Step(_draw_moment_s(rng, outages), rng.choice(("KILL", "KILL", "TERM")), number, rng.choice(away))


def _draw_moment_s(rng: random.Random, outages: list[_Outage]) -> float:
    """Half of them are close to the beginning of an outage, when requests are in flight."""
    if rng.random() < 0.5:
        return max(0.0, rng.choice(outages).begin_s + rng.uniform(-2, 2))
    return rng.uniform(0, outages[-1].end_s)


def _draw_outage_s(rng: random.Random, longest_s: float) -> float:
    """Most are short, so that a run has many.  At least one in six outlasts recover_after_s."""
    long_s = 0.7 * longest_s
    return rng.uniform(long_s, longest_s) if rng.random() < 1 / 6 else CUT_MIN_S * (long_s / CUT_MIN_S) ** rng.random()


def _draw_batch(rng: random.Random) -> BatchPlan:
    """Few jobs are moved, since one of them costs as much processor time as six placed ones."""
    first, second = rng.choices(("placed", "moved"), (5, 1), k=2)
    others = rng.choice(((), (), (), (second,), (second,), ("home",), ("late",)))
    return BatchPlan(rng.choice(list(KINDS)), (first, *others), rng.uniform(0.3, 1.5), rng.choice(("home", "placed")))
