"""Finds what an administrator should know at a glance, each item with its cause and its remedy. No I/O.

Nodes with the same trouble share one item, so the list stays short in a large cluster.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any, Literal

from omprotocol.durations import rough_duration

FAILURE_SHOWN_S = 600.0
LOSS_SHOWN_S = 3600.0
NODES_NAMED = 4
_LEVELS = ("bad", "warning", "note")
_Row = Mapping[str, Any]


@dataclass(frozen=True)
class Trouble:
    """One item. A `note` is a state that somebody has chosen. `action` names the page's button for `nodes`.

    Commands and settings stand between backticks.
    """

    level: Literal["bad", "warning", "note"]
    title: str
    cause: str
    remedy: str
    nodes: tuple[int, ...]
    action: Literal["jobs", "doctor", "settings"]


@dataclass(frozen=True)
class _NodeState:
    level: Literal["bad", "warning", "note"]
    predicate: str
    cause: str
    remedy: str
    applies: Callable[[_Row], bool]


_STATES = (
    _NodeState(
        "note",
        "out of the cluster",
        "The daemon was stopped there, or the machine was shut down.",
        "A node returns when its daemon starts.",
        lambda row: not row["up"] and row["state"] == "left",
    ),
    _NodeState(
        "bad",
        "down",
        "No answer: the machine is off, its daemon does not run, or the network is cut.",
        "The doctor tells which.",
        lambda row: not row["up"],
    ),
    _NodeState(
        "note",
        "stopped",
        "No process comes or goes after `mosctl stop`.",
        "`mosctl start` ends that.",
        lambda row: row["stopped"],
    ),
    _NodeState(
        "note",
        "drained",
        "Guests have been sent away, and none are accepted.",
        "`mosctl undrain` ends that.",
        lambda row: row["drained"],
    ),
    _NodeState(
        "note",
        "lent, and in use",
        "A lent workstation takes no guests while its owner works.",
        "Guests return when it has been idle for `owner_quiet_s`.",
        lambda row: row["owner_active"],
    ),
    _NodeState(
        "note",
        "blocked",
        "No guests are accepted after `mosctl block` or `expel`.",
        "`mosctl noblock` ends that.",
        lambda row: "block" in row["flags"],
    ),
    _NodeState(
        "note",
        "not reporting",
        "Waiting jobs and failed moves there are not shown.",
        "Run the doctor.",
        lambda row: not row["has_activity"],
    ),
)
"""A node is listed under the first that applies."""


def trouble_of(cluster: Mapping[str, Any], events: Sequence[Mapping[str, Any]]) -> list[dict[str, Any]]:
    """The items for the result of `with_details` and `told_events`, the most serious first."""
    rows = {row["node"]: row for row in cluster["nodes"]}
    found = [*_waiting_jobs(rows), *_node_states(rows), *_unable_nodes(rows), *_refusing_nodes(rows)]
    found += [*_failed_moves(rows, events), *_lost_jobs(rows, events)]
    return [asdict(item) for item in sorted(found, key=lambda item: _LEVELS.index(item.level))]


def _waiting_jobs(rows: Mapping[int, _Row]) -> Iterator[Trouble]:
    waiting = [(home, jobs) for home, row in rows.items() for jobs in row["waiting"]]
    if not waiting:
        return
    count = sum(jobs["count"] for _home, jobs in waiting)
    hosts = sorted({jobs["host"] for _home, jobs in waiting})
    homes = sorted({home for home, _jobs in waiting})
    yield Trouble(
        "bad",
        f"{_jobs(count)} {'is' if count == 1 else 'are'} waiting for {_named(hosts, rows)}",
        f"A job is frozen until its host and its home, here {_named(homes, rows)}, reach each other again.",
        _end_of_wait([jobs for _home, jobs in waiting], count),
        tuple(homes),
        "jobs",
    )


def _end_of_wait(waiting: Sequence[_Row], count: int) -> str:
    doomed = count - sum(jobs["recoverable"] for jobs in waiting)
    if not doomed:
        return f"Failing that, {'it is' if count == 1 else 'they are'} recovered at home after `recover_after_s`."
    first_s = min((jobs["kept_for_s"] for jobs in waiting if jobs["kept_for_s"] is not None), default=None)
    when = "after `grace_s`" if first_s is None else "in " + rough_duration(first_s).replace(" ", "\N{NO-BREAK SPACE}")
    who = "it" if count == 1 else "the first" if doomed == count else "the first that cannot be recovered"
    advice = "A job's window says why, and whether `mosctl recover --inexact` can save it; `kill -9` ends the wait."
    return f"Failing that, {who} is killed {when}. {advice}"


def _lost_jobs(rows: Mapping[int, _Row], events: Sequence[_Row]) -> Iterator[Trouble]:
    if losses := [event for event in events if event["kind"] == "lost" and event["age_s"] < LOSS_SHOWN_S]:
        count, hosts = sum(event["count"] for event in losses), sorted({event["target"] for event in losses})
        homes = _named(sorted({event["home"] for event in losses}), rows)
        users = sorted({event["user"] for event in losses if "user" in event})
        whose = f" of {users[0]}" if len(users) == 1 and all("user" in event for event in losses) else ""
        yield Trouble(
            "warning",
            f"{_jobs(count)}{whose} {'was' if count == 1 else 'were'} lost with {_named(hosts, rows)}, {_ago(losses)}",
            f"A job that cannot be recovered is killed when its host is lost. Home was {homes}.",
            "`mosctl report` says whose jobs to start again.",
            tuple(hosts),
            "doctor",
        )


def _node_states(rows: Mapping[int, _Row]) -> Iterator[Trouble]:
    nodes: dict[_NodeState, list[int]] = {state: [] for state in _STATES}
    for node, row in rows.items():
        if state := next((one for one in _STATES if one.applies(row)), None):
            nodes[state].append(node)
    for state, some in nodes.items():
        if some:
            title = _sentence(some, rows, state.predicate)
            action: Literal["doctor", "settings"] = "doctor" if state.level == "bad" else "settings"
            yield Trouble(state.level, title, state.cause, state.remedy, tuple(some), action)


def _unable_nodes(rows: Mapping[int, _Row]) -> Iterator[Trouble]:
    if unable := [node for node, row in rows.items() if row["problems"]]:
        why = "; ".join(rows[unable[0]]["problems"]).rstrip(".")
        cause = f"{why[:1].upper()}{why[1:]}." if len(unable) == 1 else f"Node {unable[0]}, for one: {why}."
        remedy = "Mend that, and run `systemctl reload omdiscd` there."
        yield Trouble("warning", _sentence(unable, rows, "unable to take jobs"), cause, remedy, tuple(unable), "doctor")


def _refusing_nodes(rows: Mapping[int, _Row]) -> Iterator[Trouble]:
    if refusing := [node for node, row in rows.items() if row["refused_users"]]:
        first, *others = rows[refusing[0]]["refused_users"]
        conflict, _, remedy = first.partition("; ")
        more = f", and refuses {len(others)} more users" if others else ""
        title = _sentence(refusing, rows, "refusing the jobs of some users")
        cause = f"{conflict[:1].upper()}{conflict[1:]}{more}."
        yield Trouble("warning", title, cause, f"{remedy[:1].upper()}{remedy[1:]}.", tuple(refusing), "doctor")


def _failed_moves(rows: Mapping[int, _Row], events: Sequence[_Row]) -> Iterator[Trouble]:
    by_words: defaultdict[tuple[str, str], list[_Row]] = defaultdict(list)
    for event in events:
        is_down = event["target"] in rows and not rows[event["target"]]["up"]  # that is the cause, and has its own item
        if event.get("remedy") and event["age_s"] < FAILURE_SHOWN_S and not is_down:
            by_words[event["why"], event["remedy"]].append(event)
    for (why, remedy), failures in by_words.items():
        count = sum(event["count"] for event in failures)
        targets = sorted({event["target"] for event in failures})
        moves, last = ("A move", "") if count == 1 else (f"{count} moves", ", the last")
        title = f"{moves} to {_named(targets, rows)} failed{last} {_ago(failures)}"
        yield Trouble("warning", title, why, remedy, tuple(targets), "doctor")


def _jobs(count: int) -> str:
    return "1 job" if count == 1 else f"{count} jobs"


def _ago(events: Sequence[_Row]) -> str:
    return f"{rough_duration(min(event['age_s'] for event in events))} ago"


def _sentence(nodes: Sequence[int], rows: Mapping[int, _Row], predicate: str) -> str:
    named = _named(nodes, rows)
    return f"N{named[1:]} {'is' if len(nodes) == 1 else 'are'} {predicate}"


def _named(nodes: Sequence[int], rows: Mapping[int, _Row]) -> str:
    if len(nodes) == 1:
        name = rows[nodes[0]]["name"] if nodes[0] in rows else ""
        return f"node {nodes[0]} ({name})" if name else f"node {nodes[0]}"
    words = [str(node) for node in nodes]
    if len(nodes) > NODES_NAMED + 1:
        words[NODES_NAMED:] = [f"{len(nodes) - NODES_NAMED} more"]
    return f"nodes {', '.join(words[:-1])} and {words[-1]}"
