"""Stores the results of conformance runs, and renders the tables of docs/conformance.md from them.

The page lists only the rows that did not pass, and counts the others.  The result of every row is therefore kept in
results.tsv, so that a run of some rows can update the page.
"""

import csv
import re
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

import msgspec

from tests.conformance.protocol import PLACED, PLACES, WAYS, Verdict
from tests.conformance.rows import Row

PAGE = Path("docs/conformance.md")
RESULTS = Path(__file__).with_name("results.tsv")
BEGIN, END = "<!-- table: make conformance -->", "<!-- end of the table -->"
_NOT_RUN = "not run"
_WORDS = {"pass": "yes", "refused": "refused", "fail": "no"}
_COUNTED = ("rows", "yes in every way")
_REFUSAL_PREFIX = re.compile(r"^(\w+: )?Process is unmovable: ")


class Result(msgspec.Struct, frozen=True):
    """The latest result of one row.

    `ways`: "yes", "refused", "no" or "not run" for each of WAYS, in that order.
    `reasons`: why it was refused, or what failed.
    `placed`: one of PLACES, "no" or "not run".  `placed_reason`: why it was not away throughout, or what failed.
    """

    ways: tuple[str, ...] = (_NOT_RUN,) * len(WAYS)
    reasons: str = ""
    placed: str = _NOT_RUN
    placed_reason: str = ""

    @property
    def passed(self) -> bool:
        """Whether every way was run and passed."""
        return set(self.ways) == {"yes"}


def updated(result: Result, verdicts: Mapping[str, Verdict]) -> Result:
    """The result of a row after a run with these verdicts, given by way.  Moves and PLACED are kept apart."""
    if moved := {way: verdict for way, verdict in verdicts.items() if way in WAYS}:
        reasons = (_REFUSAL_PREFIX.sub("", verdict.text).rstrip(".") for verdict in moved.values() if verdict.text)
        result = msgspec.structs.replace(
            result,
            ways=tuple(_WORDS[moved[way].result] if way in moved else _NOT_RUN for way in WAYS),
            reasons=" ".join("; ".join(dict.fromkeys(reasons)).split()),
        )
    if placed := verdicts.get(PLACED):
        word = placed.place if placed.result == "pass" else "no"
        result = msgspec.structs.replace(result, placed=word, placed_reason=" ".join(placed.text.split()))
    return result


def write_table(
    rows: Sequence[Row], verdicts: Mapping[Row, Mapping[str, Verdict]], page: Path = PAGE, store: Path = RESULTS
) -> None:
    """Update the stored results and the page.  `rows`: all rows; those without verdicts keep their stored result."""
    stored = _load(store)
    results = {row: updated(stored.get(row.title, Result()), verdicts.get(row, {})) for row in rows}
    _save(store, results)
    before, _, rest = page.read_text().partition(BEGIN)
    page.write_text(f"{before}{BEGIN}\n{render(results)}\n{END}{rest.partition(END)[2]}")


def render(results: Mapping[Row, Result]) -> str:
    """Markdown: the rows that did not pass in every way, those that fail when placed, and the counts."""
    exceptions = (
        [row.title, _ways_not_passed(result), result.reasons] for row, result in results.items() if not result.passed
    )
    wrong = [[row.title, row.holds, result.placed_reason] for row, result in results.items() if result.placed == "no"]
    return "\n".join(
        [
            "\n### All rows\n",
            _markdown([*_COUNTED, *(f"placed: {place}" for place in PLACES)], [_counts(list(results.values()))]),
            '\n### Rows that are not "yes" in every way\n',
            _markdown(["row", "result", "reason"], exceptions),
            "\n### Rows that fail when placed\n",
            _markdown(["row", "situation", "difference"], wrong) if wrong else "None.",
            "",
        ]
    )


def _ways_not_passed(result: Result) -> str:
    """Each result other than "yes", with the numbers of its ways: "refused in 4, 5, 6"."""
    numbers: dict[str, list[str]] = {}
    for number, word in enumerate(result.ways, 1):
        if word != "yes":
            numbers.setdefault("**no**" if word == "no" else word, []).append(str(number))
    return "; ".join(f"{word} in {', '.join(ways)}" for word, ways in numbers.items())


def _counts(results: Sequence[Result]) -> list[str]:
    passed = [result for result in results if result.passed]
    placed = (sum(result.placed == place for result in results) for place in PLACES)
    return list(map(str, (len(results), len(passed), *placed)))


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
                tuple(line.get(way, _NOT_RUN) for way in WAYS),
                line["reasons"],
                line.get(PLACED, _NOT_RUN),
                line.get("placed reason", ""),
            )
            for line in csv.DictReader(file, delimiter="\t")
        }


def _save(store: Path, results: Mapping[Row, Result]) -> None:
    with store.open("w", newline="") as file:
        writer = csv.writer(file, delimiter="\t", lineterminator="\n")
        writer.writerow(["row", "reasons", *WAYS, "placed reason", PLACED])
        for row, result in results.items():
            writer.writerow([row.title, result.reasons, *result.ways, result.placed_reason, result.placed])
