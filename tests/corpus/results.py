"""The verdict on a run, the stored results, and the report that is made of them.

A speed-up means something only if both runs had the machine to themselves.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from pathlib import Path

import msgspec

from tests.corpus.runs import Run
from tests.corpus.trial import Trial

FILE = "result.json"
HEADING = f"{'entry':26} {'commit':14} {'speed-up':>8} {'CPU away':>8} {'placed':>6} {'moves':>5}  result"
_CAUSES_SHOWN = 20


class Result(msgspec.Struct):
    """`failure` says what went wrong, apart from the faults in the logs.  Without a trial, it is never empty."""

    entry: str
    commit: str
    failure: str
    unmoved: Run | None = None
    trial: Trial | None = None

    @property
    def has_passed(self) -> bool:
        """Whether it equals the unmoved run, and the logs have no fault."""
        return not self.failure and not self.trial.faults

    def line(self) -> str:
        """Its line below HEADING, followed by the faults."""
        numbers, faults = ["-"] * 4, []
        if (trial := self.trial) is not None:
            numbers[2:], faults = (trial.placed, trial.moves), trial.faults
            if trial.run.status == 0:
                numbers[:2] = (
                    f"{self.unmoved.wall_s / trial.run.wall_s:.2f}",
                    f"{trial.away_cpu_s / trial.run.cpu_s:.0%}",
                )
        verdict = (self.failure or "equal") + (f"; faults in the logs: {len(faults)}" if faults else "")
        columns = "{:>8} {:>8} {:>6} {:>5}".format(*numbers)
        return "\n    ".join([f"{self.entry:26} {self.commit:14} {columns}  {verdict}", *faults[:3]])


def compare(run: Run, unmoved: Run, run_unmoved: Callable[[], Run]) -> tuple[str, Run]:
    """The failure, if any, and the unmoved run that shows it.

    A difference counts once two unmoved runs agree.  The stored one is outdated if a tool has been upgraded since.
    """
    if run.status is None:
        return "HUNG: the deadline passed", unmoved
    for _ in range(2):
        if not run.difference(unmoved):
            break
        earlier, unmoved = unmoved, run_unmoved()
        if not unmoved.difference(earlier):
            return f"DIFFERS: {run.difference(unmoved)}", unmoved
    return "the unmoved run is not reproducible" if run.difference(unmoved) else "", unmoved


def load[Stored: msgspec.Struct](directory: Path, kind: type[Stored]) -> Stored | None:
    """The result that is stored in an entry's directory."""
    path = directory / FILE
    return msgspec.json.decode(path.read_bytes(), type=kind) if path.exists() else None


def store(directory: Path, result: msgspec.Struct) -> None:
    """Store the result in an entry's directory."""
    directory.mkdir(parents=True, exist_ok=True)
    (directory / FILE).write_bytes(msgspec.json.format(msgspec.json.encode(result)))


def summary(results: list[Result], entries: int) -> str:
    """The most frequent causes, and the totals."""
    trials = [one.trial for one in results if one.trial is not None]
    lines = [
        *causes("causes of recalls", (trial.recalls for trial in trials)),
        *causes("causes of staying at home", (trial.stays for trial in trials)),
    ]
    ended = [trial for trial in trials if trial.run.status == 0]
    if cpu_s := sum(trial.run.cpu_s for trial in ended):
        lines.append(
            f"{sum(trial.away_cpu_s for trial in ended) / cpu_s:.0%} of {cpu_s:.0f} s of CPU time was used away"
        )
    passed = sum(one.has_passed for one in results)
    return "\n".join([*lines, f"{passed} passed, {len(results) - passed} failed, {entries - len(results)} not run"])


def causes(title: str, counts: Iterable[dict[str, int]]) -> list[str]:
    """The lines for the most frequent causes of all `counts`."""
    total = sum(map(Counter, counts), Counter()).most_common(_CAUSES_SHOWN)
    return [f"{title}:", *(f"{count:7}  {cause}" for cause, count in total)] if total else []
