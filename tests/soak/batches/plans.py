"""What happens in a round: which batches run on one host, and what is done to them and when.  Pure."""

from __future__ import annotations

import random
from typing import NamedTuple

from tests.soak.batches.kinds import KINDS, WORKERS

CUT_MIN_S, CUT_MAX_S = 2.0, 90.0


class BatchPlan(NamedTuple):
    kind: str
    ways: tuple[str, ...]
    """How each worker starts: "placed", "moved", at "home", or "late": at home by a step "join", without pauses."""
    pause_s: float = 0.3
    rerun: str = "home"
    """How a killed worker starts again: at "home" without pauses, or "placed" if the host can be reached."""


class Step(NamedTuple):
    at_s: float
    """Counted from the first output of the round's batches."""
    action: str
    """Of the host: "cut", "crash", and "return" after either.  Of a batch: "wc", "cp", "tail", "join", and "finish",
    which ends its pauses.  Of a worker: "KILL", "TERM"."""
    batch: int = 0
    worker: str = "a"


class RoundPlan(NamedTuple):
    batches: tuple[BatchPlan, ...]
    steps: tuple[Step, ...]
    """In the order of their times."""


def draw_round(rng: random.Random, batches: int, cut_max_s: float = CUT_MAX_S) -> RoundPlan:
    """One or two outages of the host, with kills and looks before, during and between them."""
    steps, end_s = [], 0.0
    for _ in range(rng.choice((1, 2))):
        begin_s = end_s + rng.uniform(0.5, min(14.0, cut_max_s / 2))
        end_s = begin_s + _draw_outage_s(rng, cut_max_s)
        steps += [Step(begin_s, rng.choice(("cut", "cut", "crash"))), Step(end_s, "return")]
    plans = tuple(_draw_batch(rng) for _ in range(batches))
    begins_s = [step.at_s for step in steps if step.action != "return"]

    def moment_s() -> float:
        """Half of them are close to the beginning of an outage, when requests are in flight."""
        return max(0.0, rng.choice(begins_s) + rng.uniform(-2, 2)) if rng.random() < 0.5 else rng.uniform(0, end_s)

    for number, plan in enumerate(plans):
        looks = ("wc", "cp", "tail") if KINDS[plan.kind].shared else ("wc", "cp")
        actions = [rng.choice(looks) for _ in range(rng.choice((0, 0, 1, 3)))]
        actions += ["join"] * ("late" in plan.ways) + ["finish"] * (rng.random() < 0.15)
        steps += [Step(moment_s(), action, number) for action in actions]
        away = [worker for worker, way in zip(WORKERS, plan.ways, strict=False) if way in ("placed", "moved")]
        for _ in range(rng.choice((0, 0, 0, 1, 2, 3, 3))):
            steps.append(Step(moment_s(), rng.choice(("KILL", "KILL", "TERM")), number, rng.choice(away)))
    return RoundPlan(plans, tuple(sorted(steps)))


def _draw_outage_s(rng: random.Random, longest_s: float) -> float:
    """Most are short, so that a soak has many.  One in six outlasts the default of recover_after_s."""
    long_s = 0.7 * longest_s
    return rng.uniform(long_s, longest_s) if rng.random() < 1 / 6 else CUT_MIN_S * (long_s / CUT_MIN_S) ** rng.random()


def _draw_batch(rng: random.Random) -> BatchPlan:
    """Few jobs are moved, since one of them costs as much processor time as six placed ones."""
    first, second = rng.choices(("placed", "moved"), (5, 1), k=2)
    others = rng.choice(((), (), (), (second,), (second,), ("home",), ("late",)))
    return BatchPlan(rng.choice(list(KINDS)), (first, *others), rng.uniform(0.3, 1.5), rng.choice(("home", "placed")))
