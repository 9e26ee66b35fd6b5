"""Adds up the daemon's `report`: what the cluster has done away from home. No I/O."""

from collections.abc import Mapping
from typing import Any


def gain_of(report: Mapping[str, Any], uid: int) -> dict[str, Any]:
    """The totals of all users, the CPU time of the user `uid`, and the number of nodes whose counts are `missing`."""
    rows = [row for counts in report["nodes"].values() for row in counts["rows"]]
    return {
        "since": min((counts["since"] for counts in report["nodes"].values()), default=None),
        "cpu_s": round(sum(row["cpu_s"] for row in rows)),
        "own_cpu_s": round(sum(row["cpu_s"] for row in rows if row["uid"] == uid)),
        **{name: sum(row.get(name, 0) for row in rows) for name in ("moves", "placed", "recovered", "lost")},
        "missing": len(report["missing"]),
    }
