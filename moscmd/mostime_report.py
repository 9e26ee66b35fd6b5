"""Turns the daemon's tally and the command's total CPU time into the report of `mostime`.

The totals at home and away are the kernel's, and so is the CPU time of each placed run.  All other processes are only
sampled.  What the totals have beyond the samples is divided among their programs, and marked as an estimate.
"""

from collections import Counter
from typing import Any, Final, NamedTuple

from omprotocol.reason import HOME_HAD_ROOM, UNKNOWN
from omprotocol.recovery_notices import slow_queue_notice

PROGRAMS_SHOWN, CAUSES_SHOWN, NODES_SHOWN = 6, 8, 4
SMALL_SHARE: Final = 0.05
"""A program with less of the CPU time gets no line of its own, unless it has been away."""
ESTIMATED_SHARE: Final = 0.1
NOTICEABLE_S: Final = 0.1
LONG_S: Final = 2.0
"""A shorter command gets no remarks on how it has used the processors."""
IDLE_SHARE, BUSY_SHARE = 0.1, 0.6
HOME: Final = "0"
_DOCTOR: Final = "Ask an administrator to run mosctl doctor."
_Plain = dict[str, Any]


class CommandTimes(NamedTuple):
    """`away_s`: the CPU time on other nodes, as far as it was credited to this process.

    `left_running`: how many of the command's orphans had not ended.
    """

    real_s: float
    home_s: float
    away_s: float
    left_running: int = 0


def summary_of(times: CommandTimes, use: _Plain | str) -> _Plain:
    """The data of --json.  `use`: the result of `follow.end`, or why there is none."""
    programs = [] if isinstance(use, str) else use["programs"]
    mean_busy = 0.0 if isinstance(use, str) else use.get("mean_busy", 0.0)
    rows = [
        {key: one[key] for key in ("program", "runs", "runs_away", "may_have_more", "causes")}
        | {"cpu_s": dict(one["cpu_s"]), "estimated_s": {}}
        for one in programs
    ]
    unseen_s = _divide(times.home_s, programs, rows, is_home=True)
    unseen_away_s = _divide(times.away_s, programs, rows, is_home=False)
    away_s = sum(_away_s(row["cpu_s"]) for row in rows) + (unseen_away_s if unseen_away_s >= NOTICEABLE_S else 0.0)
    home_s = max(times.home_s, sum(row["cpu_s"].get(HOME, 0.0) for row in rows))
    notes = [slow_queue_notice(one["program"]) for one in programs if one.get("has_slow_queue")][:PROGRAMS_SHOWN]
    if times.left_running:
        left = f"{times.left_running} of its processes"
        notes.append(f"The command has left {left} running, so some CPU time may be missing.")
    elif home_s - times.home_s >= NOTICEABLE_S:
        notes.append("The command has not waited for all its processes, so some CPU time may be missing.")
    if times.real_s >= LONG_S and max(mean_busy, (home_s + away_s) / times.real_s) < IDLE_SHARE:
        notes.append("It mostly waited. If a server did its work, as a job queue does, those processes were missed.")
    if isinstance(use, str):
        notes.append(f"Nothing is known of its programs. {use}")
    else:
        if unseen_s >= NOTICEABLE_S:
            notes.append(f"{unseen_s:.1f} s at home were used by processes that ended before the balancer saw them.")
        if unseen_away_s >= NOTICEABLE_S:
            notes.append(f"{unseen_away_s:.1f} s on other nodes were used by processes that were not seen.")
        if times.away_s < NOTICEABLE_S and any(_away_s(one["unmeasured"]) for one in programs):
            notes.append("The last seconds of CPU time before a process left its host or ended there are missing.")
        if not use["is_complete"]:
            notes.append("Some runs are missing or have not ended yet.")
    rows.sort(key=lambda row: -sum(row["cpu_s"].values()))
    totals = {"real_s": times.real_s, "home_cpu_s": home_s, "away_cpu_s": away_s}
    return totals | {"programs": rows, "notes": notes, "advice": ""}


def is_sized_by_home(summary: _Plain, mean_busy: float, home_cpus: int) -> bool:
    """Whether the command has kept home's processors busy with runs that stayed only because they had room there.

    `mean_busy`: see `follow.end`.  It misses short runs, and the CPU time misses the time that they have waited.
    """
    cpu_s, roomy_s = summary["home_cpu_s"] + summary["away_cpu_s"], 0.0
    for row in summary["programs"]:
        if row["runs"] > 1:
            runs = sum(cause["runs"] for cause in row["causes"] if cause.get("code") == HOME_HAD_ROOM)
            roomy_s += sum(row["cpu_s"].values()) * runs / row["runs"]
    is_busy = summary["real_s"] >= LONG_S and max(mean_busy, cpu_s / summary["real_s"]) >= BUSY_SHARE * home_cpus
    return bool(is_busy and roomy_s >= cpu_s / 2)


def wanted_to_leave(summary: _Plain) -> bool:
    """Whether a run has stayed at home for another cause than that it had room there."""
    return any(_was_kept(cause) for row in summary["programs"] for cause in row["causes"])


def name_refusals(summary: _Plain, refusals: dict[int, str]) -> None:
    """Add why nodes take none of the user's jobs.  `refusals`: for each other node that is up, why, or "".

    If all refuse, that is the cause for which runs have stayed, whatever they were told at the time.
    """
    told = [f"node {node} takes none of your jobs: {why.rstrip('.')}" for node, why in refusals.items() if why]
    if told and len(told) == len(refusals) and not any(row["runs_away"] for row in summary["programs"]):
        for row in summary["programs"]:
            if runs := sum(cause["runs"] for cause in row["causes"] if _was_kept(cause)):
                refused = {"what": "stayed", "why": told[0], "advice": _DOCTOR, "runs": runs, "code": UNKNOWN}
                refused["home_cpu_s"] = sum(one.get("home_cpu_s", 0.0) for one in row["causes"] if _was_kept(one))
                row["causes"] = [refused, *(cause for cause in row["causes"] if not _was_kept(cause))]
        del told[0]
    summary["notes"] += [f"N{text[1:]}." for text in told[:NODES_SHOWN]]


def _was_kept(cause: _Plain) -> bool:
    return bool(cause["what"] == "stayed" and cause.get("code") != HOME_HAD_ROOM)


def _divide(total_s: float, programs: list[_Plain], rows: list[_Plain], *, is_home: bool) -> float:
    """Add to `rows` their shares of what was not measured at home, or else away.  Returns what nobody has got."""

    def entries(key: str) -> list[tuple[_Plain, str, float]]:
        pairs = zip(programs, rows, strict=True)
        return [(row, node, part) for one, row in pairs for node, part in one[key].items() if (node == HOME) == is_home]

    rest_s = max(0.0, total_s - sum(cpu_s for _, _, cpu_s in entries("cpu_s")))
    if not (weights := sum(weight for _, _, weight in entries("unmeasured"))):
        return rest_s
    for row, node, weight in entries("unmeasured"):
        row["estimated_s"][node] = share_s = rest_s * weight / weights
        row["cpu_s"][node] = row["cpu_s"].get(node, 0.0) + share_s
    return 0.0


def _away_s(by_node: dict[str, float]) -> float:
    return sum(part for node, part in by_node.items() if node != HOME)


def lines_of(summary: _Plain) -> list[str]:
    """The report as text."""
    cpu_s = summary["home_cpu_s"] + summary["away_cpu_s"]
    share = f"{100 * summary['away_cpu_s'] / cpu_s:.0f} %" if summary["away_cpu_s"] else "none"
    lines = [f"mostime: {summary['real_s']:.1f} s real, {cpu_s:.1f} s CPU, {share} of it on other nodes"]
    rows = summary["programs"]
    shown = [row for row in rows if row["runs_away"] or sum(row["cpu_s"].values()) >= SMALL_SHARE * cpu_s]
    shown = shown[:PROGRAMS_SHOWN]
    figures = [_figures(row) for row in shown]
    for row, text in zip(shown, figures, strict=True):
        lines += [f"  {row['program']}: {text}", *_causes(row["causes"])]
    rest = _sum_of([row for row in rows if row not in shown])
    if sum(rest["cpu_s"].values()) >= max(NOTICEABLE_S, SMALL_SHARE * cpu_s):
        figures.append(_figures(rest))
        lines += [f"  {rest['program']}: {figures[-1]}", *_causes(rest["causes"])]
    legend = [text for mark, text in _LEGEND.items() if any(mark in one for one in figures)]
    notes = [note for note in summary["notes"] if note != summary["advice"]]
    lines += [f"  {note}" for note in (*notes, "; ".join(legend)) if note]
    return lines + ([f"  Advice: {summary['advice']}"] if summary["advice"] else [])


_LEGEND: Final = {"+": "+ short runs at home may be uncounted", "~": "~ estimated from samples"}


def _sum_of(rows: list[_Plain]) -> _Plain:
    total: _Plain = {key: sum(row[key] for row in rows) for key in ("runs", "runs_away", "may_have_more")}
    total |= {"program": _counted(len(rows), "other program"), "cpu_s": Counter(), "estimated_s": Counter()}
    causes: dict[tuple[str, str], _Plain] = {}
    for row in rows:
        total["cpu_s"].update(row["cpu_s"])
        total["estimated_s"].update(row["estimated_s"])
        for cause in row["causes"]:
            causes.setdefault((cause["what"], cause["why"]), cause | {"runs": 0})["runs"] += cause["runs"]
    return total | {"causes": list(causes.values())}


def _figures(row: _Plain) -> str:
    def seconds(*nodes: str) -> str:
        cpu_s, estimated_s = (sum(row[key].get(node, 0.0) for node in nodes) for key in ("cpu_s", "estimated_s"))
        return f"{'~' if estimated_s > max(NOTICEABLE_S, ESTIMATED_SHARE * cpu_s) else ''}{cpu_s:.1f} s"

    hosts = sorted(row["cpu_s"].keys() - {HOME}, key=int)
    places = [f"{seconds(HOME)} at home"] if HOME in row["cpu_s"] else []
    if len(hosts) > NODES_SHOWN:
        places.append(f"{seconds(*hosts)} on {len(hosts)} nodes")
    else:
        places += [f"{seconds(node)} on node {node}" for node in hosts]
    runs = f"{row['runs']}+ runs" if row["may_have_more"] else _counted(row["runs"], "run")
    return f"{runs}, {row['runs_away'] or 'none'} away" + (f"; {', '.join(places)}" if places else "")


def _causes(causes: list[_Plain]) -> list[str]:
    """The most frequent comes first."""
    causes = sorted(causes, key=lambda one: (-one["runs"], one["what"] == "stayed"))
    lines = []
    for cause in causes[:CAUSES_SHOWN]:
        what = "stayed at home" if cause["what"] == "stayed" else cause["what"]
        lines.append(f"    {cause['runs']} {what}: {cause['why'].rstrip('.')}.")
    if others := sum(cause["runs"] for cause in causes[CAUSES_SHOWN:]):
        lines.append(f"    {others} more for other causes, which --json lists.")
    return lines


def _counted(count: int, noun: str) -> str:
    return f"{count} {noun}{'' if count == 1 else 's'}"
