"""Writes a benchmark's table into docs/benchmarks.md."""

from __future__ import annotations

from pathlib import Path

PAGE = Path(__file__).resolve().parent.parent / "docs" / "benchmarks.md"
_END = "<!-- end of the table -->"


def write_table(command: str, table: str) -> None:
    """Replace the table that is marked with `command`.  Raises ValueError if the page has no such mark."""
    before, begin, rest = PAGE.read_text().partition(f"<!-- table: {command} -->")
    if _END not in rest:
        raise ValueError(f"{PAGE} has no table of {command}")
    PAGE.write_text(f"{before}{begin}\n\n{table.strip()}\n\n{rest[rest.index(_END) :]}")
