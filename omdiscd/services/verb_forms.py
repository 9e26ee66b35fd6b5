"""The arguments and results of the verbs about the cluster and the daemon."""

from typing import Annotated, Any, Literal, NotRequired, TypedDict

from omdiscd.cluster.node import MemberView
from omdiscd.control.verb_form import VerbArgument, VerbForm
from omdiscd.services.users_elsewhere import READING, STEERING
from omprotocol.node_activity import NodeActivity, NodeEvent


class MapRow(TypedDict):
    node: int
    address: str
    count: Annotated[int | None, "1 for a node's primary address, null for a further one"]
    state: Annotated[str, "`self`, `alive`, `suspect`, `dead`, `left`, or `unknown` for a node only in the map"]
    name: str


class NumberClaim(TypedDict):
    node: Annotated[int, "this node's number; 0 unless `state` is `active`"]
    claimed: Annotated[int, "the number that it claims"]
    state: Annotated[Literal["joining", "active", "out"], "`out`: another machine holds the number"]


class ShowmapResult(NumberClaim):
    is_static: Annotated[bool, "the numbers come from a static map"]
    taken_by: Annotated[str | None, "the address of the machine that holds the claimed number instead"]
    entries: list[MapRow]


class InterfaceRow(TypedDict):
    name: str
    address: str


class CollisionRow(TypedDict):
    address: str
    heard_s: Annotated[float, "the time since it was last heard from"]


class StatusResult(NumberClaim):
    address: str
    interfaces: list[InterfaceRow]
    collisions: Annotated[list[CollisionRow], "other machines that claim the same number"]
    version: str
    pid: Annotated[int, "of the daemon"]
    uptime_s: float
    key_fingerprint: str
    boot_id: str
    health: Annotated[int, "0, or more if this node has signs of being slow itself"]
    members: list[MemberView]
    other_keys: Annotated[list[str], "the addresses from which a daemon with another key or label was just heard"]
    counters: Annotated[dict[str, dict[str, int]], "counts by name, under `datagrams`, `peer` and `control`"]


class FindResult(TypedDict):
    node: int


class DetailsRow(TypedDict):
    node: int
    name: str
    version: Annotated[str, "of its openMosix; empty if unknown"]
    problems: Annotated[list[str], "why it can take no guests, or none of this node"]
    refused_users: Annotated[list[str], "for each ordinary account of this node that it refuses, why"]
    guests: Annotated[int | None, "the process trees that it hosts; null if unknown"]
    away: Annotated[int | None, "its process trees that are away; null if unknown"]
    activity: Annotated[NodeActivity | None, "null if it does not answer"]


class DetailsResult(TypedDict):
    nodes: list[DetailsRow]
    events: Annotated[list[NodeEvent], "of all nodes, newest first; at most 30 of each kind"]


class ProblemsResult(TypedDict):
    node: Annotated[int, "this node"]
    problems: Annotated[dict[str, list[str]], "by node number, for the nodes that are up and have any"]
    reload_error: Annotated[str, "why this node's last reload has failed; empty if it has not"]
    caller_stays: NotRequired[Annotated[str, "with `for_caller`: why this node keeps the caller's jobs; else empty"]]


class ReloadResult(TypedDict):
    changed: Annotated[bool, "the daemon restarts"]


_FORWARDED = ", ".join(f"`{verb}`" for verb in sorted(READING | STEERING))

FORMS = {
    "showmap": VerbForm("The nodes and their addresses.", ShowmapResult),
    "status": VerbForm("The state of this daemon and its member list.", StatusResult),
    "reload": VerbForm(
        "Reads the configuration and the node's profile again, and restarts if they changed.", ReloadResult
    ),
    "node.find": VerbForm(
        "The number of a node.",
        FindResult,
        {"name": VerbArgument(str, "its address or the host name that it announces", True)},
    ),
    "node.details": VerbForm(
        "The name, problems, migrated processes and recent activity of each node. "
        "Those of other nodes are a few seconds old.",
        DetailsResult,
    ),
    "node.problems": VerbForm(
        "Why nodes cannot take this node's processes.",
        ProblemsResult,
        {"for_caller": VerbArgument(bool, "also try the other nodes' ports, and ask whether they refuse the caller")},
    ),
    "node.ask": VerbForm(
        "Calls a verb on another node as the same user, and returns its result. That node checks the permission. "
        "A verb that changes a process also needs `start`, as `process.signal` does.",
        dict[str, Any],
        {
            "node": VerbArgument(int, "the node", True),
            "verb": VerbArgument(str, f"one of {_FORWARDED}", True),
            "args": VerbArgument(dict[str, Any], "its arguments"),
        },
    ),
}
