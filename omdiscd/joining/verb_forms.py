"""The arguments and results of the verbs that join a cluster."""

from typing import Annotated, TypedDict

from omdiscd.control.verb_form import VerbArgument, VerbForm


class InviteResult(TypedDict):
    token: str
    valid_s: int


class SeedResult(TypedDict):
    changed: Annotated[list[str], "the paths that were written"]


class SamePeopleOnNode(TypedDict):
    node: int
    is_in_force: Annotated[bool, "false until its daemon has restarted"]
    obstacle: Annotated[str, "why `declare` leaves it as it is; otherwise empty"]


class SamePeopleResult(TypedDict):
    nodes: list[SamePeopleOnNode]


class KnownMachine(TypedDict):
    node: int
    address: str
    name: str
    node_id: str
    since: Annotated[float, "when this node first heard it, in seconds of the epoch"]
    is_up: bool


class KeyChange(TypedDict):
    left: Annotated[list[KnownMachine], "the members that this machine has left behind"]
    old_key: Annotated[str, "the file that keeps the previous key; empty if the key is unchanged"]
    boot_id: Annotated[str, "of this daemon, before its restart"]


class JoinResult(SeedResult, KeyChange):
    inviter: Annotated[int, "the node that made the token"]
    key_fingerprint: str


class LeaveResult(KeyChange):
    node: Annotated[int, "the number by which the others know this machine"]


class LendResult(TypedDict):
    already: Annotated[bool, "the setting was in force, so the daemon does not restart"]
    boot_id: Annotated[str, "of this daemon, before its restart"]


class CutOffProcess(TypedDict):
    pid: Annotated[int, "at its home"]
    home: int
    node: Annotated[int, "on which it runs"]
    uid: int
    user: str
    command: str
    is_killed: Annotated[bool, "if false, it is recovered at home, or killed if that fails"]
    why: Annotated[str, "why it is killed; otherwise empty"]


class CutOffProcesses(TypedDict):
    processes: Annotated[list[CutOffProcess], "those that run on a removed machine, or have their home there"]
    unlisted: Annotated[list[int], "the remaining nodes whose processes may be missing from that list"]


class RemoveResult(CutOffProcesses):
    removed: list[KnownMachine]
    remaining: Annotated[list[KnownMachine], "the other machines, which get the new key"]
    boot_id: Annotated[str, "of this daemon, before its restart"]
    key_fingerprint: str


_KEEP_MEMBERS = "fail with `has-members`, and change nothing, if other members would be left behind"

FORMS = {
    "admin.lend": VerbForm(
        "Stores `[balancing] lend` in openmosix.toml, and restarts the daemon.",
        LendResult,
        {"is_on": VerbArgument(bool, "its new value", True)},
    ),
    "cluster.leave": VerbForm(
        "Makes this machine a cluster of its own, with a new key, and restarts the daemon. The node must be empty.",
        LeaveResult,
        {"keep_members": VerbArgument(bool, _KEEP_MEMBERS, True)},
        is_for_root=True,
    ),
    "cluster.remove": VerbForm(
        "Shuts machines out by making a new cluster key, and restarts the daemon. "
        "Before that, one progress line has `processes` and `unlisted`.",
        RemoveResult,
        {"nodes": VerbArgument(list[str], "numbers, addresses, host names or node IDs", True)},
        is_for_root=True,
    ),
    "cluster.invite": VerbForm(
        "Makes a token with which one machine can join.",
        InviteResult,
        {"valid_s": VerbArgument(int, "1 to 86400", True)},
        is_for_root=True,
    ),
    "cluster.join": VerbForm(
        "Fetches a cluster's key and settings, and restarts the daemon.",
        JoinResult,
        {
            "token": VerbArgument(str, "from `cluster.invite`", True),
            "keep_interface": VerbArgument(bool, "also store the interface that the daemon was started with"),
            "keep_members": VerbArgument(bool, _KEEP_MEMBERS),
        },
        is_for_root=True,
    ),
    "cluster.same_people": VerbForm(
        "Says on which nodes `[accounts] same_people` is true.",
        SamePeopleResult,
        {"declare": VerbArgument(bool, "store that on each node whose file has no other value; its daemon restarts")},
        is_for_root=True,
    ),
    "cluster.seed": VerbForm(
        "Stores an address as the only seed and restarts the daemon, unless seeds are set.",
        SeedResult,
        {"address": VerbArgument(str, "an IPv4 address", True)},
        is_for_root=True,
    ),
}
