"""Sorts the lines of the daemon's `explain` for the window of a process. No I/O."""

from collections.abc import Mapping
from typing import Any


def sentences_of(explained: Mapping[str, Any]) -> dict[str, list[str]]:
    """The `reasons`, and the `figures` that the balancer used. The lines of its trace are left to `mosctl explain`."""
    steps = tuple(f"{term['step']}: " for term in explained.get("terms") or ())
    figures = [line for line in explained.get("figures", ()) if not line.startswith(steps)]
    return {"reasons": list(explained.get("text", ())), "figures": figures}
