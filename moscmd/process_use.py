"""Puts the real CPU and memory usage of a migrated process into the output of ps.

On the home node, ps sees only the deputy, which has a few kilobytes of memory and uses no CPU time.
"""

import os
import re
import time
from collections.abc import Mapping

from moscmd.process_places import ProcessPlace
from omprotocol.proc_stat import ProcStat


def use_of(place: ProcessPlace, pid: int) -> dict[str, str]:
    """Return the values for the TIME, %CPU, RSS and %MEM columns, leaving out unknown ones."""
    texts: dict[str, str] = {}
    if place.cpu_s is not None:
        hours, rest = divmod(int(place.cpu_s), 3600)
        texts["TIME"] = f"{hours:02d}:{rest // 60:02d}:{rest % 60:02d}"
        texts["%CPU"] = f"{100 * place.cpu_s / _age_s(pid):.1f}"
    if place.rss_bytes is not None:
        texts["RSS"] = str(place.rss_bytes // 1024)
        texts["%MEM"] = f"{100 * place.rss_bytes / (os.sysconf('SC_PHYS_PAGES') * os.sysconf('SC_PAGE_SIZE')):.1f}"
    return texts


def with_fields(line: str, fields: Mapping[str, re.Match[str]], use: dict[str, str]) -> str:
    """Replace the `fields` whose titles are in `use` in a line of ps output, keeping the alignment where they fit."""
    for title, field in sorted(fields.items(), key=lambda item: -item[1].start()):
        text = use.get(title)
        if text is None:
            continue
        if title == "TIME" and field.group().count(":") == 1:
            hours, minutes, seconds = map(int, text.split(":"))
            text = f"{60 * hours + minutes}:{seconds:02d}"
        start = field.start()
        blank = start - len(line[:start].rstrip())
        start -= min(max(0, len(text) - len(field.group())), max(0, blank - 1))
        line = line[:start] + text.rjust(field.end() - start) + line[field.end() :]
    return line


def _age_s(pid: int) -> float:
    try:
        ticks = ProcStat.read(pid).start_ticks
    except OSError, ValueError, IndexError:
        return 1.0
    return max(1.0, time.clock_gettime(time.CLOCK_BOOTTIME) - ticks / os.sysconf("SC_CLK_TCK"))
