"""Stores the results of conformance runs, and renders the tables of docs/conformance.md from them.

The page lists only the rows that did not pass and counts the others.  The result of every row is therefore kept in
results.tsv, so that a run of some rows can update the page.
"""

from __future__ import annotations

import csv
import re
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

import msgspec

from tests.conformance.protocol import WAYS, Verdict
from tests.conformance.rows import GROUPS, Row

PAGE = Path("docs/conformance.md")
RESULTS = Path(__file__).with_name("results.tsv")
BEGIN, END = "<!-- table: make conformance -->", "<!-- end of the table -->"
_NOT_RUN = "not run"
_WORDS = {"pass": "yes", "refused": "refused", "fail": "no"}
_REFUSAL_PREFIX = re.compile(r"^(\w+: )?Process is unmovable: ")


class Result(msgspec.Struct, frozen=True):
    """The latest result of one row.

    `ways`: "yes", "refused", "no" or "not run" for each of WAYS, in that order.
    `local_guest`: in at least one way the process was restored at home as a local guest.
    `reasons`: why it was refused, or what failed.
    """

    ways: tuple[str, ...] = (_NOT_RUN,) * len(WAYS)
    local_guest: bool = False
    reasons: str = ""

    @property
    def passed(self) -> bool:
        """Whether every way was run and passed."""
        return set(self.ways) == {"yes"}


def result_of(verdicts: Mapping[str, Verdict]) -> Result:
    """Summarise the verdicts of one row, given by way."""
    reasons = (_REFUSAL_PREFIX.sub("", verdict.text).rstrip(".") for verdict in verdicts.values() if verdict.text)
    return Result(
        tuple(_WORDS[verdicts[way].result] if way in verdicts else _NOT_RUN for way in WAYS),
        any(verdict.behind for verdict in verdicts.values()),
        " ".join("; ".join(dict.fromkeys(reasons)).split()),
    )


def write_table(
    rows: Sequence[Row], verdicts: Mapping[Row, Mapping[str, Verdict]], page: Path = PAGE, store: Path = RESULTS
) -> None:
    """Update the stored results and the page.  `rows`: all rows; those without verdicts keep their stored result."""
    stored = _load(store)
    results = {row: result_of(verdicts[row]) if row in verdicts else stored.get(row.title, Result()) for row in rows}
    _save(store, results)
    before, _, rest = page.read_text().partition(BEGIN)
    page.write_text(f"{before}{BEGIN}\n{render(results)}\n{END}{rest.partition(END)[2]}")


def render(results: Mapping[Row, Result]) -> str:
    """Markdown: the rows that did not pass in every way, then the counts per group."""
    exceptions = (
        [row.title, row.holds, *("**no**" if word == "no" else word for word in result.ways), result.reasons]
        for row, result in results.items()
        if not result.passed
    )
    counts = [
        [group, GROUPS[group], *_counts([result for row, result in results.items() if row.group == group])]
        for group in dict.fromkeys(row.group for row in results)
    ]
    total = ["**total**", "", *_counts(list(results.values()))]
    return "\n".join(
        [
            '\n### Rows that are not "yes" in every way\n',
            _markdown(["row", "situation", *WAYS, "reason"], exceptions),
            "\n### All rows by group\n",
            _markdown(["group", "subject", "rows", "yes in every way", "of these, as a local guest"], [*counts, total]),
            "",
        ]
    )


def _counts(results: Sequence[Result]) -> list[str]:
    passed = [result for result in results if result.passed]
    return [str(len(results)), str(len(passed)), str(sum(result.local_guest for result in passed))]


def _markdown(header: Sequence[str], lines: Iterable[Sequence[str]]) -> str:
    def line(cells: Sequence[str]) -> str:
        return "| " + " | ".join(cell.replace("|", "\\|") for cell in cells) + " |"

    return "\n".join([line(header), "|---" * len(header) + "|", *map(line, lines)])


def _load(store: Path) -> dict[str, Result]:
    if not store.exists():
        return {}
    with store.open(newline="") as file:
        return {
            line["row"]: Result(
                tuple(line.get(way, _NOT_RUN) for way in WAYS), line["local guest"] == "yes", line["reasons"]
            )
            for line in csv.DictReader(file, delimiter="\t")
        }


def _save(store: Path, results: Mapping[Row, Result]) -> None:
    with store.open("w", newline="") as file:
        writer = csv.writer(file, delimiter="\t", lineterminator="\n")
        writer.writerow(["row", "reasons", *WAYS, "local guest"])
        for row, result in results.items():
            writer.writerow([row.title, result.reasons, *result.ways, "yes" if result.local_guest else "no"])
