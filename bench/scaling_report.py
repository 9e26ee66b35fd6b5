"""The results of `bench/scaling.py`: as JSON that can be read again, as a table and as a plot."""

from __future__ import annotations

import statistics
from collections.abc import Iterable
from pathlib import Path

import msgspec

from balancer.simulate.plot import line_chart
from bench.own_work import Timed

OURS, LIMIT, ALONE = "openMosix", "limit", "one node"
TARGETS = {8: "0.95 of distcc", 16: "9, and 1.3 times the others"}
_CALCULATED = "* Calculated: the compilers' CPU time in the run of the limit, divided by one node's quota."


class Scaled(msgspec.Struct, frozen=True):
    """All builds of `jobs` files on one number of nodes, by method."""

    nodes: int
    quota_percent: int
    jobs: int
    runs: dict[str, list[Timed]]

    def __post_init__(self) -> None:
        is_complete = self.runs.keys() >= {OURS, LIMIT} and all(self.runs.values()) and self.quota_percent > 0
        if not is_complete or any(run.seconds <= 0 for runs in self.runs.values() for run in runs):
            raise ValueError(f"{self.nodes} nodes need a quota, and timed runs of {OURS!r} and {LIMIT!r}")

    @property
    def methods(self) -> list[str]:
        """Those that use more than one node's processor time."""
        return [method for method in self.runs if method != ALONE]

    @property
    def alone_s(self) -> float:
        """The time on one node: measured if it was, otherwise calculated."""
        if ALONE in self.runs:
            return self.seconds(ALONE)
        return statistics.median(run.work_s for run in self.runs[LIMIT]) * 100 / self.quota_percent

    def seconds(self, method: str) -> float:
        """The median time of a method."""
        return statistics.median(run.seconds for run in self.runs[method])

    def speedup(self, method: str) -> float:
        """The speed of a method relative to one node."""
        return self.alone_s / self.seconds(method)

    def working_nodes(self, method: str) -> float:
        """How many nodes' quotas went to the compilers.  A change in the speed of the cores does not affect it."""
        return statistics.median(run.working_cores for run in self.runs[method]) * 100 / self.quota_percent

    @property
    def is_consistent(self) -> bool:
        """Whether all builds gave the same objects."""
        return len({run.output for runs in self.runs.values() for run in runs}) == 1


def save(results: list[Scaled], path: Path) -> None:
    """Write the results as JSON."""
    path.write_bytes(msgspec.json.format(msgspec.json.encode(results)) + b"\n")


def load(paths: Iterable[str]) -> list[Scaled]:
    """Read saved results; a later file replaces an earlier one's for the same nodes.  Raises OSError or ValueError."""
    found: dict[int, Scaled] = {}
    for path in paths:
        try:
            found |= {one.nodes: one for one in msgspec.json.decode(Path(path).read_bytes(), type=list[Scaled])}
        except msgspec.MsgspecError as error:
            raise ValueError(f"{path} was not written by --save: {error}") from None
    return [found[nodes] for nodes in sorted(found)]


def table(results: list[Scaled]) -> str:
    """The medians, in Markdown."""
    head = "| nodes | files | one node | method | time | speed-up | working nodes | done on hosts | target |"
    rows = [_row(result, method) for result in results for method in result.methods]
    note = ["", f"\\{_CALCULATED}"] if any(ALONE not in result.runs for result in results) else []
    return "\n".join([head, "|---" * 9 + "|", *rows, *note])


def _row(result: Scaled, method: str) -> str:
    alone = f"{result.alone_s:.0f} s{'' if ALONE in result.runs else '*'}"
    first = [f"{result.nodes} of {result.quota_percent} %", str(result.jobs), alone]
    share_away = statistics.median(run.share_away for run in result.runs[method])
    cells = [
        *(first if method == OURS else [""] * len(first)),
        method,
        f"{result.seconds(method):.1f} s",
        f"{result.speedup(method):.2f}",
        f"{result.working_nodes(method):.2f}",
        "" if method == LIMIT else f"{100 * share_away:.0f} %",
        TARGETS.get(result.nodes, "") if method == OURS else "",
    ]
    return f"| {' | '.join(cells)} |"


def plot(results: list[Scaled]) -> str:
    """The speed-up against the number of nodes, as an SVG line chart."""
    lines: dict[str, list[tuple[float, float]]] = {}
    for result in results:
        for method in result.methods:
            lines.setdefault(method, [(1, 1.0)]).append((result.nodes, result.speedup(method)))
    return line_chart("A first build with make -j, started on one node", "nodes", "speed-up over one node", lines)
