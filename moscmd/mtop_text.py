"""Formats the summary, the header and the rows of `mtop` as plain text.

The columns are top's, plus the node (N#) between user and priority. Colours and keys are handled in `moscmd.mtop`.
"""

import os
import time
from collections.abc import Sequence
from dataclasses import dataclass

from moscmd.command import printable
from moscmd.process_table import SORTS, Process
from omprotocol.machine_memory import memory_bytes

HEADER = (
    f"{'PID':>7} {'USER':<9}{'N#':>5} {'PRI':>4}{'NI':>4} {'SIZE':>6} {'RSS':>6} S L "
    f"{'%CPU':>6}{'%MEM':>5} {'TIME+':>9} COMMAND"
)
MB = 1 << 20


@dataclass(frozen=True, slots=True)
class TableOptions:
    """The filters and the sort order of the process table."""

    sort: str = "cpu"
    is_reversed: bool = False
    user: str = ""
    with_idle: bool = True
    pattern: str = ""
    pids: frozenset[int] = frozenset()
    """Show only these PIDs; empty means all."""


def chosen(rows: Sequence[Process], choice: TableOptions) -> list[Process]:
    """Filter and sort the processes according to `choice`."""
    kept = [
        row
        for row in rows
        if (not choice.user or row.user == choice.user)
        and (not choice.pids or row.pid in choice.pids)
        and (choice.with_idle or row.cpu_percent >= 0.05)
        and (not choice.pattern or choice.pattern.lower() in row.command.lower())
    ]
    kept.sort(key=SORTS[choice.sort], reverse=choice.is_reversed)  # type: ignore[arg-type]
    return kept


def summary(rows: Sequence[Process], own_node: str, processors: str) -> list[str]:
    """Return the summary lines above the table. `processors` is the preformatted CPU usage line."""
    states = {state: sum(1 for row in rows if row.state == state) for state in "RSTZ"}
    away = sum(1 for row in rows if row.node > 0)
    load = ", ".join(f"{value:.2f}" for value in os.getloadavg())
    minutes = int(time.clock_gettime(time.CLOCK_BOOTTIME)) // 60
    days, hours = minutes // 1440, minutes // 60 % 24
    up = f"{f'{days} d ' if days else ''}{hours}:{minutes % 60:02d}"
    free, total = _memory()
    return [
        f"mtop - {time.strftime('%H:%M:%S')} up {up}, load average: {load}; {own_node}",
        f"Tasks: {len(rows)} total, {states['R']} running, {states['S']} sleeping, {states['T']} stopped, "
        f"{states['Z']} zombie; {away} away",
        processors,
        f"Memory: {total // MB} MB total, {(total - free) // MB} MB used, {free // MB} MB available",
    ]


def row_text(row: Process) -> str:
    """Format one row of the table."""
    minutes, seconds = divmod(row.time_s, 60)
    return (
        f"{row.pid:>7} {row.user[:9]:<9}{row.node:>5} {row.priority:>4}{row.nice:>4} {_size(row.vsize_bytes):>6} "
        f"{_size(row.rss_bytes):>6} {row.state} {'L' if row.lock else '-'} {row.cpu_percent:>6.1f}"
        f"{row.mem_percent:>5.1f} {f'{minutes:.0f}:{seconds:05.2f}':>9} {printable(row.command)}"
    )


def _size(amount: int) -> str:
    if amount < 10 * MB:
        return f"{amount // 1024}k"
    return f"{amount // MB}m" if amount < 10240 * MB else f"{amount // (1024 * MB)}g"


def _memory() -> tuple[int, int]:
    try:
        available, _, total = memory_bytes()
    except OSError:
        return 0, 0
    return available, total
