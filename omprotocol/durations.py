"""Durations in the words that messages use.  Pure."""

from __future__ import annotations


def rough_duration(seconds: float) -> str:
    """A duration rounded down to what a reader needs, such as "42 s", "7 min" or "23 h 59 min"."""
    minutes, rest_s = divmod(max(0, int(seconds)), 60)
    hours, rest_min = divmod(minutes, 60)
    if hours:
        return f"{hours} h {rest_min} min" if rest_min else f"{hours} h"
    return f"{minutes} min" if minutes else f"{rest_s} s"
