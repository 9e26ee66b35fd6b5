"""Chooses the one piece of advice with which the report of `mostime` ends.  Pure.

A cause costs the CPU time that its runs have used at home.  But home has to do its share of the work, so a cause
without a remedy says little.  The advice then depends on how busy the nodes were.
"""

from typing import Any, Final, NamedTuple

from moscmd.mosctl.nproc import UsableProcessors
from moscmd.mostime_report import ESTIMATED_SHARE, HOME, IDLE_SHARE, LONG_S, is_sized_by_home
from omprotocol.no_remedy import NO_REMEDY
from omprotocol.reason import HOME_HAD_ROOM

NOTABLE_SHARE: Final = 0.25
"""Of the other nodes' processor time.  Less is unused at the start and the end of most commands."""
MINOR_COST: Final = 0.1
"""Of the CPU time at home."""
BRIEF_STAY_S: Final = 1.5
"""With less CPU time for each moved run, the moves take much of the gain."""
MANY_MOVES: Final = 4
"""For each processor of the other nodes."""
_Plain = dict[str, Any]


class _Cost(NamedTuple):
    """What one cause has cost one program.  `remedy` may be empty.

    Of two causes with one remedy, a return sorts higher: it is why the other runs have stayed.
    """

    is_return: bool
    cpu_s: float
    runs: int
    program: str
    why: str
    remedy: str


def add_advice(summary: _Plain, use: _Plain, usable: UsableProcessors, *, is_wide: bool) -> None:
    """Set the `advice` of a `summary_of`, which is also its last note.  `use`: the result of `follow.end`."""
    if advice := _against_obstacle(summary, use) or _by_load(summary, use, usable, is_wide=is_wide):
        summary["advice"] = advice
        summary["notes"].append(advice)
    if use.get("missed_share", 0.0) >= NOTABLE_SHARE:
        for row in summary["programs"]:
            row["causes"] = [cause | {"advice": _remedy(cause) or advice} for cause in row["causes"]]


def _remedy(cause: _Plain) -> str:
    return "" if cause.get("code") == HOME_HAD_ROOM or cause["advice"] in NO_REMEDY else cause["advice"]


def cpu_s_at_home(cause: _Plain, row: _Plain) -> float:
    """The measured CPU time of a cause, plus its runs' share of the time that is estimated for the program `row`."""
    runs = sum(one["runs"] for one in row["causes"])
    return float(cause.get("home_cpu_s", 0.0) + row["estimated_s"].get(HOME, 0.0) * cause["runs"] / runs)


def _costs(summary: _Plain, *, has_filled_hosts: bool) -> list[_Cost]:
    """If the command `has_filled_hosts`, nothing would have let more of its runs leave."""
    costs = []
    for row in summary["programs"]:
        for cause in row["causes"]:
            cpu_s = cpu_s_at_home(cause, row)
            remedy = "" if has_filled_hosts and cause["what"] == "stayed" else _remedy(cause)
            is_return, why = cause["what"] != "stayed", cause["why"].rstrip(".")
            costs.append(_Cost(is_return, cpu_s, cause["runs"], row["program"], why, remedy))
    return costs


def _against_obstacle(summary: _Plain, use: _Plain) -> str:
    """The remedy that concerns the most CPU time, if that matters."""
    costs = _costs(summary, has_filled_hosts=summary["away_cpu_s"] > 0 and use.get("unused_share", 1.0) < NOTABLE_SHARE)
    by_remedy = dict.fromkeys(["", *(cost.remedy for cost in costs)], 0.0)
    for cost in costs:
        by_remedy[cost.remedy] += cost.cpu_s
    worst = max((cost for cost in costs if cost.remedy), key=lambda one: (by_remedy[one.remedy], one), default=None)
    has_missed_room = use.get("missed_share", 0.0) >= NOTABLE_SHARE
    least_s = MINOR_COST * sum(by_remedy.values()) if has_missed_room else by_remedy[""]
    if worst is None or by_remedy[worst.remedy] < least_s:
        return ""
    return f"{worst.program} ran at home: {worst.why}. {worst.remedy}"


def _brief_stay_s(row: _Plain, host_cpus: int) -> float:
    """The mean CPU time away of a program whose runs were moved often and for little work; otherwise 0.

    Placed runs cost little, and their time is measured instead of estimated.
    """
    away_s, estimated_s = (sum(row[key].values()) - row[key].get(HOME, 0.0) for key in ("cpu_s", "estimated_s"))
    is_often_moved = row["runs_away"] >= MANY_MOVES * max(1, host_cpus) and estimated_s > ESTIMATED_SHARE * away_s
    return float(away_s / row["runs_away"]) if is_often_moved and away_s < BRIEF_STAY_S * row["runs_away"] else 0.0


def _by_load(summary: _Plain, use: _Plain, usable: UsableProcessors, *, is_wide: bool) -> str:
    cpu_s, mean_busy = summary["home_cpu_s"] + summary["away_cpu_s"], use.get("mean_busy", 0.0)
    if not summary["programs"] or max(mean_busy * summary["real_s"], cpu_s) < IDLE_SHARE * summary["real_s"]:
        return ""
    if not usable.hosts:
        return f"It can use only this node: {usable.why_alone}."
    if summary["real_s"] < LONG_S:
        return "It ended too soon to gain much from other nodes. Give it more work."
    main, cluster = summary["programs"][0], f"the cluster has {usable.cpus} processors"
    if stay_s := _brief_stay_s(main, usable.cpus - usable.home_cpus):
        longer = "Let its processes live longer, as with one pool for all rounds."
        return f"{main['runs_away']} runs of {main['program']} were moved for {stay_s:.1f} s of work each. {longer}"
    unused = use.get("unused_share", 1.0)
    if unused < NOTABLE_SHARE and (summary["away_cpu_s"] or main["runs"] > 1):
        return f"The other nodes were {100 * (1 - unused):.0f} % busy. More or faster nodes would help most."
    if main["runs"] == 1 and not main["may_have_more"] and sum(main["cpu_s"].values()) >= (1 - NOTABLE_SHARE) * cpu_s:
        workers = f"Divide its work among {usable.cpus} processes, as with an option for workers or jobs."
        return f"One run of {main['program']} did most of the work, and a process cannot span nodes. {workers}"
    if not is_wide and is_sized_by_home(summary, mean_busy, usable.home_cpus):
        widen = f"Start it with mosrun --wide, or tell it to run {usable.jobs} jobs."
        return f"It ran no more at once than this node can take, and {cluster}. {widen}"
    if (at_once := use.get("at_once", 0)) < usable.cpus:
        missed = "mosrun --wide has not set that number. " if is_wide else ""
        return f"It ran about {at_once or 1} at once, and {cluster}. {missed}Tell it to run {usable.cpus} workers."
    idle = f"The other nodes were {100 * unused:.0f} % idle"
    if use.get("missed_share", 0.0) >= unused / 2:
        return f"{idle}, mostly while home was overloaded. Give each run more work, or start each with mosrun -l."
    return f"{idle}, mostly while it ran few processes. Divide its longest steps into several runs."
