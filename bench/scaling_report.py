"""The results of `bench/scaling.py`: as JSON that can be read again, as a table and as a plot."""

import statistics
from collections import defaultdict
from collections.abc import Iterable
from pathlib import Path
from typing import Annotated

import msgspec

from balancer.simulate.plot import line_chart
from bench.own_work import Timed
from bench.page import median_and_range

OURS = "openMosix"
FIRST, REPEATED = BUILDS = "first", "repeated"
_IN_TURNS = "* The tools built in turns, because the machine has too few cores for two such clusters."


class BuildPair(msgspec.Struct, frozen=True):
    """The same build by openMosix and by a peer.  `moves`: how often openMosix moved a running process."""

    build: str
    peer: str
    ours: Timed
    theirs: Timed
    moves: int

    def __post_init__(self) -> None:
        if min(self.ours.seconds, self.theirs.seconds) <= 0:
            raise ValueError("a build has no time")

    @property
    def ratio(self) -> float:
        """The speed of openMosix relative to the peer."""
        return self.theirs.seconds / self.ours.seconds


class Scaled(msgspec.Struct, frozen=True):
    """All builds of one project on one number of nodes."""

    project: str
    nodes: int
    quota_percent: Annotated[int, msgspec.Meta(gt=0)]
    is_simultaneous: bool
    pairs: list[BuildPair]

    def speedups(self, pairs: Iterable[BuildPair]) -> dict[str, float]:
        """By tool, the median speed relative to one node.

        One node's time is calculated from the compilers' CPU time under openMosix; the peers' has extra preprocessing.
        """
        found = defaultdict(list)
        for pair in pairs:
            alone_s = pair.ours.work_s * 100 / self.quota_percent
            found[OURS].append(alone_s / pair.ours.seconds)
            found[pair.peer].append(alone_s / pair.theirs.seconds)
        return {tool: statistics.median(values) for tool, values in found.items()}

    @property
    def is_consistent(self) -> bool:
        """Whether the tools of each pair gave the same objects."""
        return all(pair.ours.output == pair.theirs.output for pair in self.pairs)


def save(results: list[Scaled], path: Path) -> None:
    """Write the results as JSON."""
    path.write_bytes(msgspec.json.format(msgspec.json.encode(results)) + b"\n")


def load(paths: Iterable[str]) -> list[Scaled]:
    """Read saved results, and join the rounds of equal set-ups.  Raises OSError or ValueError."""
    found: dict[tuple[str, int, int], Scaled] = {}
    for path in paths:
        try:
            results = msgspec.json.decode(Path(path).read_bytes(), type=list[Scaled])
        except msgspec.MsgspecError as error:
            raise ValueError(f"{path} was not written by --save: {error}") from None
        for one in results:
            if (first := found.setdefault((one.project, one.nodes, one.quota_percent), one)) is not one:
                first.pairs.extend(one.pairs)
    return [found[key] for key in sorted(found)]


def table(results: list[Scaled]) -> str:
    """The medians, with the lowest and highest relative speed of the rounds, in Markdown."""
    head = "| project | nodes | build | peer | rounds | our speed / peer's | our speed-up | peer's | on hosts | moves |"
    rows = [
        _row(result, [pair for pair in result.pairs if (pair.build, pair.peer) == key])
        for result in results
        for key in sorted({(pair.build, pair.peer) for pair in result.pairs})
    ]
    note = [] if all(result.is_simultaneous for result in results) else ["", f"\\{_IN_TURNS}"]
    return "\n".join([head, "|---" * 10 + "|", *rows, *note])


def _row(result: Scaled, pairs: list[BuildPair]) -> str:
    ratios = [pair.ratio for pair in pairs]
    cells = [
        result.project,
        f"{result.nodes} of {result.quota_percent} %{'' if result.is_simultaneous else '*'}",
        pairs[0].build,
        pairs[0].peer,
        str(len(pairs)),
        median_and_range(ratios),
        *(f"{speedup:.2f}" for speedup in result.speedups(pairs).values()),
        f"{100 * statistics.median(pair.ours.share_away for pair in pairs):.0f} %",
        ", ".join(str(pair.moves) for pair in pairs),
    ]
    return f"| {' | '.join(cells)} |"


def plot(results: list[Scaled]) -> str:
    """The speed-up of the first builds against the number of nodes, as an SVG line chart."""
    lines: dict[str, list[tuple[float, float]]] = {}
    for result in results:
        for tool, speedup in result.speedups(pair for pair in result.pairs if pair.build == FIRST).items():
            lines.setdefault(f"{tool}, {result.project}", [(1, 1.0)]).append((result.nodes, speedup))
    return line_chart("A first build with make -j, started on one node", "nodes", "speed-up over one node", lines)
