"""The subcommands of `mosctl` that turn a setting on or off (stay, block, ...) or evacuate a node.

The messages follow the original mosctl. The daemon reports whether the setting actually changed.
"""

from dataclasses import dataclass
from typing import Any

from moscmd.command import print_json
from moscmd.mosctl.request import admin_request, show_progress


@dataclass(frozen=True)
class Switch:
    """An on/off subcommand: the setting, its new value, and the messages for "changed" and "already set"."""

    setting: str
    value: int
    changed: str
    already: str


SWITCHES = {
    "stay": Switch(
        "stay", 1,
        "Automatic load-balancing disabled: no processes will leave This node\n(except by an explicit request)",
        "Automatic load-balancing already disabled.",
    ),
    "nostay": Switch(
        "stay", 0, "automatic load-balancing re-enabled.", "automatic load-balancing already enabled."
    ),
    "lstay": Switch(
        "lstay", 1,
        "No local processes will leave the node automatically.",
        "Local processes already not leaving the node automatically.",
    ),
    "nolstay": Switch(
        "lstay", 0,
        "Local processes may now leave the node automatically.",
        "Local processes already allowed to leave automatically.",
    ),
    "block": Switch(
        "block", 1, "Remote processes will not be allowed in here.", "Remote processes already not allowed here."
    ),
    "noblock": Switch(
        "block", 0, "Remote processes now allowed in.", "Remote processes already allowed in."
    ),
    "quiet": Switch(
        "quiet", 1,
        "Load-balancing activity is now shut-down (for fine-timing measurements)",
        "Load-balancing activity already shut-down.",
    ),
    "noquiet": Switch(
        "quiet", 0, "Load balancing activity now resumed.", "Load balancing already active."
    ),
    "nomfs": Switch(
        "nomfs", 1, "MFS access to this node now disallowed.", "MFS access already disallowed to this node."
    ),
    "mfs": Switch("nomfs", 0, "MFS access to this node now allowed.", "MFS access already enabled."),
}  # fmt: skip

EVACUATIONS = {
    "expel": "All remote processes were expelled and no further remote processes accepted.",
    "bring": "All local processes were brought back and will stay here.",
    "drain": "All remote processes left. This node takes no more of them until undrain.",
    "stop": "openMosix is stopped: no process leaves or enters until start.",
}


def switch(name: str, node: int, as_json: bool) -> int:
    """Run the on/off subcommand `name`. Raises MosixError."""
    chosen = SWITCHES[name]
    answer = admin_request("admin.set", node, name=chosen.setting, value=chosen.value)
    text = chosen.already if answer["already"] else chosen.changed
    if name == "noblock":
        text = _why_still_blocked(node) or text
    _print_result(name, node, answer, text, as_json)
    return 0


def _why_still_blocked(node: int) -> str:
    state = admin_request("admin.get", node)
    if state["settings"]["drain"]:
        return "This node is drained: remote processes are not allowed in until mosctl undrain."
    if state.get("owner_active"):
        return "This node is lent: remote processes are not allowed in while its owner is using it."
    return ""


def evacuate(name: str, node: int, as_json: bool) -> int:
    """Run expel, bring, drain or stop to completion. Raises MosixError naming the processes that did not move."""
    answer = admin_request(f"admin.{name}", node, on_progress=None if as_json else show_progress)
    _print_result(name, node, answer, EVACUATIONS[name], as_json)
    return 0


def undrain(node: int, as_json: bool) -> int:
    """End draining, so that the node accepts guests again. Raises MosixError."""
    answer = admin_request("admin.set", node, name="drain", value=0)
    text = "This node was not draining." if answer["already"] else "This node is no longer draining."
    _print_result("undrain", node, answer, text, as_json)
    return 0


def start(node: int, as_json: bool) -> int:
    """Undo `mosctl stop`, so that the node takes part in the cluster again. Raises MosixError."""
    answer = admin_request("admin.set", node, name="stopped", value=0)
    _print_result(
        "start", node, answer, "openMosix was not stopped." if answer["already"] else "openMosix is started.", as_json
    )
    return 0


def _print_result(name: str, node: int, answer: dict[str, Any], text: str, as_json: bool) -> None:
    if as_json:
        print_json(name, answer | {"node": node})
    else:
        print(text)
