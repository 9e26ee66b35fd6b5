"""Aligns the columns of a table that a command prints.  Pure."""

from collections.abc import Container, Sequence


def aligned(rows: Sequence[Sequence[str]], left: Container[int], gap: str = "  ") -> list[str]:
    """One line for each row.  The columns with the indexes in `left` are aligned left, and the others right."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return [
        gap.join((str.ljust if at in left else str.rjust)(cell, widths[at]) for at, cell in enumerate(row)).rstrip()
        for row in rows
    ]
