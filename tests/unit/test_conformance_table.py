"""The conformance page lists the rows that did not pass, counts the others, and survives a partial run."""

from pathlib import Path

from tests.conformance.protocol import PLACED, WAYS, Verdict
from tests.conformance.rows import Row
from tests.conformance.table import BEGIN, END, PAGE, write_table

ROOT = Path(__file__).resolve().parents[2]
ONE, TWO, THREE = ROWS = [
    Row("files", "one", (), "first"),
    Row("files", "two", (), "a | b"),
    Row("locks", "three", (), "third"),
]
PASSED = dict.fromkeys(WAYS, Verdict("pass"))
REFUSED = PASSED | {
    "away, home": Verdict("refused", "home: Process is unmovable: it is traced"),
    "after failed moves": Verdict("refused", "Process is unmovable: it is traced."),
}


def written(directory: Path, verdicts: dict[Row, dict[str, Verdict]]) -> str:
    page = directory / "page.md"
    if not page.exists():
        page.write_text(f"before\n{BEGIN}\nstale\n{END}\nafter\n")
    write_table(ROWS, verdicts, page, directory / "results.tsv")
    return page.read_text()


def test_it_lists_the_exceptions_and_counts_the_rest(tmp_path: Path) -> None:
    text = written(tmp_path, {ONE: PASSED, TWO: REFUSED, THREE: PASSED})
    assert "| files/two | refused in 3, 6 | it is traced |\n" in text
    assert "files/one" not in text
    assert "\n| 3 | 2 | 0 | 0 | 0 |\n" in text
    assert text.startswith("before\n")
    assert text.endswith("\nafter\n")
    assert "stale" not in text


def test_a_run_of_some_rows_keeps_the_results_of_the_others(tmp_path: Path) -> None:
    whole = written(tmp_path, {ONE: PASSED, TWO: REFUSED, THREE: PASSED})
    failed = written(tmp_path, {ONE: PASSED | {"away": Verdict("fail", 'offset\tis "3"\nnot 4')}})
    assert '| files/one | **no** in 2 | offset is "3" not 4 |\n' in failed
    assert written(tmp_path, {}) == failed
    assert written(tmp_path, {ONE: PASSED}) == whole


def test_what_was_not_run_does_not_count_as_passed(tmp_path: Path) -> None:
    text = written(tmp_path, {ONE: {"away": Verdict("pass")}})
    assert "| files/one | not run in 1, 3, 4, 5, 6 |" in text
    assert "| locks/three | not run in 1, 2, 3, 4, 5, 6 |" in text
    assert "\n| 3 | 0 | 0 | 0 | 0 |\n" in text


def test_the_placed_column_is_kept_apart_from_the_moves(tmp_path: Path) -> None:
    written(tmp_path, {ONE: PASSED, TWO: PASSED, THREE: PASSED})
    placed = Verdict("pass", place="away"), Verdict("fail", "EPERM", place="away"), Verdict("pass", place="recalled")
    text = written(tmp_path, {row: {PLACED: verdict} for row, verdict in zip(ROWS, placed, strict=True)})
    assert "| files/two | a \\| b | EPERM |\n" in text
    assert "\n| 3 | 3 | 1 | 1 | 0 |\n" in text
    assert written(tmp_path, {TWO: PASSED}) == text


def test_the_page_has_a_place_for_the_tables() -> None:
    text = (ROOT / PAGE).read_text()
    assert text.index(BEGIN) < text.index(END)


def test_the_page_numbers_the_ways_as_the_tables_do() -> None:
    text = (ROOT / PAGE).read_text()
    assert "".join(f"{number}. {way}\n" for number, way in enumerate(WAYS, 1)) in text
