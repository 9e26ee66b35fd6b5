"""The results of the scorecard: as JSON from which it resumes, as a table and as a plot."""

import statistics
import textwrap
from collections import defaultdict
from collections.abc import Collection
from pathlib import Path
from typing import Any

import msgspec

from balancer.simulate.plot import bar_chart
from bench.scorecard.entries import LABELS
from moscmd.mostime_advice import cpu_s_at_home
from omprotocol.reason import HOME_HAD_ROOM

ALONE, OURS, LIMIT = "one node", "two nodes, openMosix", "one node, two cores"
_WANTED_AWAY, _WANTED_OF_LIMIT, _LEAST_SPEEDUP = 0.35, 0.8, 0.95
_LEAST_CAUSE_SHARE = 0.05
_CAUSE_CHARACTERS = 130
_HEADS = ("entry", "result", "away", "one node", "speed-up", "limit", "main cause of staying or recall")


class ScoredRun(msgspec.Struct, frozen=True):
    """One run of a command. `digest` is that of its result, and empty if the command has failed."""

    seconds: float
    digest: str
    cpu_s: float = 0.0
    share_away: float = 0.0
    cause: str = ""


class Score(msgspec.Struct, frozen=True):
    """The runs of one entry, by method. It is untimed if it has no run of LIMIT."""

    name: str
    runs: dict[str, list[ScoredRun]]

    @property
    def verdict(self) -> str:
        """Whether all runs gave the same result."""
        digests = {run.digest for runs in self.runs.values() for run in runs}
        return "FAILED" if "" in digests else "DIFFERENT" if len(digests) > 1 else "equal"

    @property
    def share_away(self) -> float:
        """The median share of the CPU time that the second node gave."""
        return statistics.median(run.share_away for run in self.runs[OURS])

    def seconds(self, method: str) -> float:
        """The median time of a method."""
        return statistics.median(run.seconds for run in self.runs[method])

    def speedups(self) -> dict[str, float]:
        """The speeds of OURS and LIMIT relative to one node. Empty if the entry is untimed or its results differ."""
        is_valid = LIMIT in self.runs and self.verdict == "equal"
        return {method: self.seconds(ALONE) / self.seconds(method) for method in (OURS, LIMIT) if is_valid}


class Scorecard(msgspec.Struct, frozen=True):
    """The scores so far, by name. `conditions` describes the code and the options with which all were taken."""

    conditions: str
    scores: dict[str, Score]

    def save(self, path: Path) -> None:
        """Write the scorecard as JSON."""
        path.write_bytes(msgspec.json.format(msgspec.json.encode(self)) + b"\n")


def resume(path: Path, conditions: str) -> Scorecard:
    """Read a saved scorecard. Raises OSError, or ValueError if the file is none or has other conditions."""
    try:
        card = msgspec.json.decode(path.read_bytes(), type=Scorecard)
    except msgspec.MsgspecError as error:
        raise ValueError(f"{path} is not a scorecard: {error}") from None
    if card.conditions != conditions:
        raise ValueError(f"{path} was begun with {card.conditions}, and cannot go on with {conditions}")
    return card


def main_cause(programs: list[dict[str, Any]]) -> str:
    """The cause that kept the most CPU time at home, among the programs in a report of `mostime --json`.

    Empty if that time is too small a share of the command's to explain its speed.
    """
    cpu_s: defaultdict[str, float] = defaultdict(float)
    for program in programs:
        for cause in program["causes"]:
            if cause.get("code") != HOME_HAD_ROOM:
                cpu_s[f"{cause['what']}: {cause['why']}"] += cpu_s_at_home(cause, program)
    least_s = _LEAST_CAUSE_SHARE * sum(sum(program["cpu_s"].values()) for program in programs)
    return max((cause for cause in cpu_s if cpu_s[cause] > least_s), key=cpu_s.__getitem__, default="")


def table(scores: Collection[Score]) -> str:
    """The medians in Markdown, and how many entries reach each target."""
    lines = [f"| {' | '.join(cells)} |" for cells in (_HEADS, ["---"] * len(_HEADS), *map(_cells, scores))]
    counts = [
        f"equal results: {sum(one.verdict == 'equal' for one in scores)}",
        f"at least {100 * _WANTED_AWAY:.0f} % away: {sum(one.share_away >= _WANTED_AWAY for one in scores)}",
    ]
    if timed := list(filter(None, map(Score.speedups, scores))):
        near_limit = sum(one[OURS] >= _WANTED_OF_LIMIT * one[LIMIT] for one in timed)
        slower = sum(one[OURS] < _LEAST_SPEEDUP for one in timed)
        counts += [f"at least {_WANTED_OF_LIMIT} of the limit: {near_limit}", f"below {_LEAST_SPEEDUP}: {slower}"]
    return "\n".join([*lines, "", f"Entries: {len(scores)}; {'; '.join(counts)}."])


def _cells(score: Score) -> list[str]:
    speedups = [f"{one:.2f}" for one in score.speedups().values()]
    times = [f"{score.seconds(ALONE):.1f} s", *speedups] if speedups else [""] * 3
    cause = statistics.mode(run.cause for run in score.runs[OURS])
    return [
        score.name,
        score.verdict,
        f"{100 * score.share_away:.0f} %",
        *times,
        textwrap.shorten(cause, _CAUSE_CHARACTERS),
    ]


def plot(scores: Collection[Score]) -> str:
    """The speed-ups as an SVG bar chart, the highest first."""
    timed = sorted(filter(Score.speedups, scores), key=lambda one: -one.speedups()[OURS])
    groups = {LABELS.get(one.name, one.name): one.speedups() for one in timed}
    return bar_chart(
        "What a second machine gives to work in several processes",
        "speed-up over one node",
        groups,
        mark=1.0,
        reference=LIMIT,
    )
