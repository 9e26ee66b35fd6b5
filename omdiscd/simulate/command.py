"""The command `omsim`: the balancer's simulator, plus the targets for failure detection."""

from collections.abc import Iterator, Sequence
from functools import partial

from balancer.simulate.figures import interval, percentile
from balancer.simulate.main import main as simulator
from balancer.simulate.targets import Effort, ShowProgress, TargetCheck
from omdiscd.simulate.deaths import simulate_deaths

NODES = 1000


def deaths(effort: Effort, progress: ShowProgress) -> Iterator[TargetCheck]:
    """With 1000 nodes: how soon 99 % know of a crash, and whether stalled nodes are wrongly declared dead."""
    seeds = range(effort.first_seed, effort.first_seed + effort.seeds)
    late = []
    for seed, found in zip(seeds, effort.each(partial(simulate_deaths, NODES, stopped_share=0.0), seeds), strict=True):
        late.append(percentile([*found.known_after_s, *[float("inf")] * found.unknown], 0.99))
        progress(f"seed {seed}: median {percentile(found.known_after_s, 0.5):.2f} s, 99 % {late[-1]:.2f} s")
    yield TargetCheck(f"seconds until 99 % know of a death, n={NODES}", interval(late), 8.0)
    false = []
    for seed, found in zip(seeds, effort.each(partial(simulate_deaths, NODES, stopped_share=0.1), seeds), strict=True):
        false.append(float(found.false_deaths))
        known = len(found.known_after_s) / (len(found.known_after_s) + found.unknown)
        half = percentile(found.known_after_s, 0.5)
        progress(f"seed {seed}, a tenth stands still: median {half:.2f} s, {known:.1%} known after 12 s")
    yield TargetCheck("false deaths while a tenth stands still for 1 to 4 s at a time", interval(false), 0.0)


def main(arguments: Sequence[str] | None = None) -> int:
    """Entry point; see `balancer.simulate.main`."""
    return simulator(arguments, {"deaths": deaths})
