"""Performance targets of the balancer. Each function yields checks with a value, a 95 % interval and a bound.

A check is passed when the whole interval lies within the bound, not only the mean.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Protocol

import msgspec

from balancer.gossip import GossipPlan
from balancer.simulate.ages import Ages, entry_ages
from balancer.simulate.figures import Interval, interval, mean, percentile, ratio_interval
from balancer.simulate.outcome import Outcome, outcome
from balancer.simulate.scenarios import ScenarioOptions, prepare, simulate
from balancer.simulate.world import StartCost

ShowProgress = Callable[[str], None]


class TargetCheck(msgspec.Struct, frozen=True):
    """One figure against its bound: value <= bound, or value >= bound when `at_least`."""

    name: str
    value: Interval
    bound: float
    at_least: bool = False

    @property
    def passed(self) -> bool:
        """True when the whole confidence interval is within the bound."""
        return self.value.low >= self.bound if self.at_least else self.value.high <= self.bound


class Each(Protocol):
    """Calls a function with every item, perhaps in several processes; results in the order of the items."""

    def __call__[T, R](self, function: Callable[[T], R], items: Iterable[T], /) -> Iterable[R]: ...


class Effort(msgspec.Struct, frozen=True):
    """How much to simulate: seeds for most targets, runs of the Amir stream, seconds of arrivals, first seed."""

    seeds: int = 5
    runs: int = 3000
    seconds: float = 1000.0
    first_seed: int = 1
    progress_every: int = 50
    each: Each = map
    start_cost: StartCost | None = StartCost()  # None: programs are started with mosrun -l, at no cost


def _outcome(task: tuple[str, ScenarioOptions, str, int]) -> Outcome:
    name, options, policy, seed = task
    return outcome(simulate(prepare(name, options, seed), policy, seed, options.window), policy, seed)


def _outcomes(
    name: str, options: ScenarioOptions, policies: tuple[str, ...], effort: Effort
) -> dict[str, list[Outcome]]:
    seeds = range(effort.first_seed, effort.first_seed + effort.seeds)
    options = msgspec.structs.replace(options, start_cost=effort.start_cost)
    tasks = [(name, options, policy, seed) for seed in seeds for policy in policies]
    found: dict[str, list[Outcome]] = {policy: [] for policy in policies}
    for one in effort.each(_outcome, tasks):
        found[one.policy].append(one)
    return found


AMIR_BOUNDS = {
    "none": ("round robin", 0.15),
    "mosix": ("the mosix policy", 0.9),
    "opportunity": ("the n^u greedy", 0.9),
}


def _amir_run(seed: int) -> tuple[int, dict[str, float]]:
    """Number of jobs of one execution, and the sum of their slowdowns under each policy."""
    scenario = prepare("amir", ScenarioOptions(), seed)
    runs = {policy: simulate(scenario, policy, seed) for policy in ("ours", *AMIR_BOUNDS)}
    return len(scenario.stream), {policy: sum(job.slowdown() for job in run.jobs) for policy, run in runs.items()}


def amir(effort: Effort, progress: ShowProgress) -> Iterator[TargetCheck]:
    """Mean slowdown on the jobs of Amir et al., relative to round robin, openMosix and opportunity cost."""
    jobs = 0
    found: dict[str, list[float]] = {policy: [] for policy in ("ours", *AMIR_BOUNDS)}
    for count, sums in effort.each(_amir_run, range(effort.first_seed, effort.first_seed + effort.runs)):
        jobs += count
        for policy, total in sums.items():
            found[policy].append(total)
        runs = len(found["ours"])
        if runs % effort.progress_every == 0 or runs == effort.runs:
            figures = ", ".join(f"{policy} {sum(totals) / jobs:.3f}" for policy, totals in found.items())
            progress(f"{runs} runs, {jobs} jobs: mean slowdown {figures}")
            for policy in AMIR_BOUNDS:
                ratio = ratio_interval(found["ours"], found[policy])
                typical = percentile([a / b for a, b in zip(found["ours"], found[policy], strict=True)], 0.5)
                progress(f"  {policy}: {ratio.mean:.3f} [{ratio.low:.3f}, {ratio.high:.3f}], median run {typical:.3f}")
    for policy, (name, bound) in AMIR_BOUNDS.items():
        yield TargetCheck(f"slowdown against {name}", ratio_interval(found["ours"], found[policy]), bound)


def herd(effort: Effort, progress: ShowProgress) -> Iterator[TargetCheck]:
    """Herd effect at n = 100, rho 0.7: slowdown with stale entries, for several window sizes and loss rates."""
    options = ScenarioOptions(nodes=100, rho=0.7, seconds=effort.seconds, window=32)
    found = _outcomes("equal", options, ("none", "ours"), effort)
    yield TargetCheck("mean slowdown, window 32", interval([o.slowdown for o in found["ours"]]), 1.30)
    yield TargetCheck("p99 slowdown, window 32", interval([o.slowdown_p99 for o in found["ours"]]), 2.3)
    for window in (8, 16, 32, 64, 100):
        for loss in (0.0, 0.15, 0.3):
            harder = msgspec.structs.replace(options, window=window, loss=loss)
            part = msgspec.structs.replace(effort, seeds=min(effort.seeds, 2))
            ours = _outcomes("equal", harder, ("ours",), part)["ours"]
            none = found["none"][: part.seeds]
            value = ratio_interval([o.slowdown for o in ours], [o.slowdown for o in none])
            progress(f"window {window}, loss {loss:.0%}: {mean([o.slowdown for o in ours]):.3f}")
            yield TargetCheck(f"slowdown against no balancing, window {window}, loss {loss:.0%}", value, 1.0)


def preemption(effort: Effort, progress: ShowProgress) -> Iterator[TargetCheck]:
    """The share of job delay that migration saves, compared with placement only."""
    for nodes, rho, fixed_s, bound in ((16, 0.8, 0.3, 0.35), (100, 0.7, 0.1, 0.80)):
        options = ScenarioOptions(nodes=nodes, rho=rho, seconds=effort.seconds, fixed_cost_s=fixed_s)
        found = _outcomes("equal", options, ("placement", "ours"), effort)
        delays = {policy: [o.delay_s for o in found[policy]] for policy in found}
        progress(f"n={nodes}: delay " + ", ".join(f"{policy} {mean(delays[policy]):.3f} s" for policy in delays))
        ratio = ratio_interval(delays["ours"], delays["placement"])
        saved = Interval(1 - ratio.mean, 1 - ratio.high, 1 - ratio.low, ratio.count)
        yield TargetCheck(f"share of the delay saved, n={nodes}, rho {rho}", saved, bound, at_least=True)


def pingpong(effort: Effort, progress: ShowProgress) -> Iterator[TargetCheck]:
    """How often processes come back within 30 s, and how often they move at all."""
    for nodes, rho, fixed_s in ((16, 0.8, 0.3), (100, 0.7, 0.1)):
        options = ScenarioOptions(nodes=nodes, rho=rho, seconds=effort.seconds, fixed_cost_s=fixed_s)
        ours = _outcomes("equal", options, ("ours",), effort)["ours"]
        yield TargetCheck(
            f"returns within 30 s per move, n={nodes}", interval([o.returns_per_move for o in ours]), 0.02
        )
        yield TargetCheck(f"moves per job, n={nodes}", interval([o.moves_per_job for o in ours]), 0.1)
        yield TargetCheck(f"frozen per CPU second, n={nodes}", interval([o.frozen_per_cpu_s for o in ours]), 0.05)


def _ages(nodes: int, plan: GossipPlan, periods: int, effort: Effort) -> list[Ages]:
    seeds = range(effort.first_seed, effort.first_seed + effort.seeds)
    return list(effort.each(partial(_ages_of, nodes, plan, periods), seeds))


def _ages_of(nodes: int, plan: GossipPlan, periods: int, seed: int) -> Ages:
    return entry_ages(nodes, plan, seed, periods=periods, snapshots=8)


def ages(effort: Effort, progress: ShowProgress) -> Iterator[TargetCheck]:
    """Age of entries at n = 2048, whole vectors."""
    for push_pull, bound in ((False, 8.2), (True, 4.6)):
        plan = GossipPlan(window=4096, oldest=0, push_pull=push_pull)
        found = _ages(2048, plan, 30 if not push_pull else 22, effort)
        kind = "push-pull" if push_pull else "push"
        progress(f"{kind}: mean oldest {mean([a.mean_oldest for a in found]):.2f} periods")
        yield TargetCheck(f"mean age in periods, n=2048, {kind}", interval([a.mean for a in found]), bound)


def windows(effort: Effort, progress: ShowProgress) -> Iterator[TargetCheck]:
    """Entry ages at n = 100 with the newest W entries per message must be within 15 % of the reference values below.

    The reference was taken 60 periods after a cold start, when the oldest entries of small windows are still ageing.
    """
    for window, *table in ((8, 13.9, 51.0), (16, 8.5, 33.0), (32, 5.9, 17.0), (64, 4.9, 9.9)):
        found = _ages(100, GossipPlan(window=window, oldest=0, push_pull=False), 65, effort)
        for name, expected, values in zip(
            ("mean age", "oldest entry"),
            table,
            zip(*[(a.mean, a.mean_oldest) for a in found], strict=True),
            strict=True,
        ):
            age = interval(values)
            progress(f"W={window}: {name} {age.mean:.2f} [{age.low:.2f}, {age.high:.2f}] periods")
            off = sorted(abs(value / expected - 1) for value in (age.mean, age.low, age.high))
            value = Interval(abs(age.mean / expected - 1), off[0], off[2], age.count)
            yield TargetCheck(f"{name}, W={window}: distance from the table's {expected:g}", value, 0.15)


def liar(effort: Effort, progress: ShowProgress) -> Iterator[TargetCheck]:
    """With n = 16, rho 0.6 and a node that always reports idle and accepts everything, balancing must do no harm."""
    options = ScenarioOptions(nodes=16, rho=0.6, seconds=effort.seconds / 2)
    found = _outcomes("liar", options, ("none", "ours"), effort)
    value = ratio_interval([o.slowdown for o in found["ours"]], [o.slowdown for o in found["none"]])
    worst = percentile([o.slowdown_p99 for o in found["ours"]], 1.0)
    progress(f"ours {mean([o.slowdown for o in found['ours']]):.3f}, worst p99 {worst:.1f}")
    yield TargetCheck("slowdown against no balancing with a liar", value, 1.0)


Target = Callable[[Effort, ShowProgress], Iterator[TargetCheck]]

TARGETS: dict[str, Target] = {
    "amir": amir,
    "herd": herd,
    "preemption": preemption,
    "pingpong": pingpong,
    "ages": ages,
    "windows": windows,
    "liar": liar,
}
