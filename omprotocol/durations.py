"""Durations as users type them, and in the words that messages use.  Pure."""

import re
from typing import Final

_UNITS_S: Final = {"d": 86400, "h": 3600, "m": 60, "s": 1}


def in_seconds(text: str) -> str:
    """Rewrite a duration such as 90s, 10m, 1h30m or 2d as a number of seconds.  Any other text stays as it is."""
    found = re.fullmatch("".join(f"(?:([0-9]{{1,6}}){unit})?" for unit in _UNITS_S), text)
    if not text or found is None:
        return text
    return str(sum(int(count) * unit_s for count, unit_s in zip(found.groups("0"), _UNITS_S.values(), strict=True)))


def rough_duration(seconds: float) -> str:
    """A duration rounded down to what a reader needs, such as "42 s", "7 min" or "23 h 59 min"."""
    minutes, rest_s = divmod(max(0, int(seconds)), 60)
    hours, rest_min = divmod(minutes, 60)
    if hours:
        return f"{hours} h {rest_min} min" if rest_min else f"{hours} h"
    return f"{minutes} min" if minutes else f"{rest_s} s"
