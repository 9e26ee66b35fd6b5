"""Writes a benchmark's table into a page of the manual, by default the one that has its mark."""

import statistics
from collections.abc import Iterable, Sequence
from pathlib import Path

PAGE = Path(__file__).resolve().parent.parent / "docs" / "benchmarks.md"
_PAGES = (PAGE, PAGE.parent / "dev" / "measurements.md")
_END = "<!-- end of the table -->"


def markdown_table(heads: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """A table with these headings and cells."""
    return "\n".join(f"| {' | '.join(cells)} |" for cells in (heads, ["---"] * len(heads), *rows))


def median_and_range(values: Sequence[float]) -> str:
    """A cell such as "1.20 (0.90 to 1.50)".  A single value has no range."""
    median = f"{statistics.median(values):.2f}"
    return f"{median} ({min(values):.2f} to {max(values):.2f})" if len(values) > 1 else median


def publish(command: str, table: str, *, writes: bool) -> None:
    """Print the table.  If `writes`, also put it into the page, at the mark of `command` with --write."""
    print(table)
    if writes:
        write_table(f"{command} --write", table)


def write_table(command: str, table: str, page: Path | None = None) -> None:
    """Replace the table that is marked with `command`.  Raises ValueError if the page has no such mark."""
    page = page or _page_of(command)
    before, begin, rest = page.read_text().partition(f"<!-- table: {command} -->")
    if _END not in rest:
        raise ValueError(f"{page} has no table of {command}")
    page.write_text(f"{before}{begin}\n\n{table.strip()}\n\n{rest[rest.index(_END) :]}")


def update_rows(command: str, table: str, key_cells: int, page: Path | None = None) -> None:
    """Like `write_table`, but keep the rows that `table` lacks.  The first `key_cells` cells identify a row."""
    page = page or _page_of(command)
    old = page.read_text().partition(f"<!-- table: {command} -->")[2].partition(_END)[0].strip()
    lines = [*old.splitlines(), *table.splitlines()]
    if old and not old.startswith(f"{table.splitlines()[0]}\n"):
        raise ValueError(f"the table of {command} in {page} has other columns")
    write_table(command, "\n".join({tuple(line.split("|")[: 1 + key_cells]): line for line in lines}.values()), page)


def _page_of(command: str) -> Path:
    return next((page for page in _PAGES if f"<!-- table: {command} -->" in page.read_text()), PAGE)
