"""Sorts the lines of the daemon's `explain` for the window of a process. No I/O."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

_FIGURES = re.compile(r"Node \d+(:| \(here\):)|Process \d+ (\(|did not run on)")


def sentences_of(explained: Mapping[str, Any]) -> dict[str, list[str]]:
    """The `reasons`, and the `figures` that the balancer used. The lines of its trace are left to `mosctl explain`."""
    steps = tuple(f"{term['step']}: " for term in explained.get("terms") or ())
    lines = [line for line in explained.get("text", ()) if not line.startswith(steps)]
    return {
        "reasons": [line for line in lines if not _FIGURES.match(line)],
        "figures": [line for line in lines if _FIGURES.match(line)],
    }
