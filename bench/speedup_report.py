"""The results of `bench/speedup.py`: as JSON that can be read again, as a table and as a plot."""

from __future__ import annotations

import statistics
from collections.abc import Iterable
from pathlib import Path

import msgspec

from balancer.simulate.plot import bar_chart
from bench.own_work import Timed

ALONE, OURS, LIMIT = "one node", "openMosix", "limit"
LEAST_SPEEDUP = 0.97
"""No workload may run slower than this with openMosix, relative to its speed without."""
_LEGEND = {OURS: "two nodes, openMosix", LIMIT: "one node, two cores"}


class Result(msgspec.Struct, frozen=True):
    """All runs of one workload, by method. `target`: the share of the limit's speed that is wanted."""

    name: str
    target: float | None
    runs: dict[str, list[Timed]]

    def __post_init__(self) -> None:
        is_complete = self.runs.keys() >= {ALONE, OURS, LIMIT} and all(self.runs.values())
        if not is_complete or any(run.seconds <= 0 for runs in self.runs.values() for run in runs):
            raise ValueError(f"{self.name} needs timed runs of {ALONE!r}, {OURS!r} and {LIMIT!r}")

    def seconds(self, method: str) -> float:
        """The median time of a method."""
        return statistics.median(run.seconds for run in self.runs[method])

    def speedups(self) -> dict[str, float]:
        """The speed of every other method relative to one node."""
        return {method: self.seconds(ALONE) / self.seconds(method) for method in self.runs if method != ALONE}

    @property
    def is_consistent(self) -> bool:
        """Whether all runs printed the same."""
        return len({run.output for runs in self.runs.values() for run in runs}) == 1


def save(results: list[Result], path: Path) -> None:
    """Write the results as JSON."""
    path.write_bytes(msgspec.json.format(msgspec.json.encode(results)) + b"\n")


def load(paths: Iterable[Path]) -> list[Result]:
    """Read saved results; a later file replaces workloads of an earlier one. Raises OSError or ValueError."""
    found: dict[str, Result] = {}
    for path in paths:
        try:
            found |= {one.name: one for one in msgspec.json.decode(path.read_bytes(), type=list[Result])}
        except msgspec.MsgspecError as error:
            raise ValueError(f"{path} was not written by --save: {error}") from None
    return list(found.values())


def table(results: list[Result]) -> str:
    """The medians, in Markdown."""
    heads = ["workload", "one node", "speed-up", "limit", "share of the limit", "target"]
    heads += ["working cores", "at the limit", "done on the host", "other tools"]
    return "\n".join([f"| {' | '.join(heads)} |", "|---" * len(heads) + "|", *map(_row, results)])


def _row(result: Result) -> str:
    others = result.speedups()
    ours, limit = others.pop(OURS), others.pop(LIMIT)
    cells = [
        result.name,
        f"{result.seconds(ALONE):.1f} s",
        f"{ours:.2f}" + (f" (below {LEAST_SPEEDUP})" if ours < LEAST_SPEEDUP else ""),
        f"{limit:.2f}",
        f"{ours / limit:.2f}",
        f"{result.target:.2f}" if result.target else "",
        *_work_cells(result),
        ", ".join(f"{tool}: {speedup:.2f}" for tool, speedup in others.items()),
    ]
    return f"| {' | '.join(cells)} |"


def _work_cells(result: Result) -> list[str]:
    """Empty for a workload whose processes are too short to be counted."""
    ours, limit = (statistics.median(run.working_cores for run in result.runs[method]) for method in (OURS, LIMIT))
    share_away = statistics.median(run.share_away for run in result.runs[OURS])
    return [f"{ours:.2f}", f"{limit:.2f}", f"{100 * share_away:.0f} %"] if limit else [""] * 3


def plot(results: list[Result]) -> str:
    """The speed-ups as an SVG bar chart."""
    groups = {
        result.name: {_LEGEND.get(method, method): value for method, value in result.speedups().items()}
        for result in results
    }
    return bar_chart("What a second machine gives to unchanged commands", "speed-up over one node", groups, mark=1.0)
