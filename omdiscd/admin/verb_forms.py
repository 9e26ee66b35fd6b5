"""The arguments and results of the verbs of administration."""

from dataclasses import dataclass
from typing import Annotated, Any, Literal, NotRequired, TypedDict

from omdiscd.admin.nodes import NodeFacts
from omdiscd.admin.process_verbs import MAX_TOLD, SIGNALS
from omdiscd.control.verb_form import NODE, PID, VerbArgument, VerbForm
from omdiscd.core.admin import AdminSettings
from omdiscd.core.admin_process import DECAY_TYPES, ProcessRules
from omprotocol.process_page import KEYS
from omprotocol.process_rows import ProcessRow


class SettingsResult(TypedDict):
    node: int
    settings: Annotated[AdminSettings, "those in force; here `speed` is never null"]
    measured_speed: int
    lent: NotRequired[Annotated[bool, "as in `balancing.lending`"]]
    owner_active: NotRequired[Annotated[bool, "likewise"]]


class ChangeResult(TypedDict):
    already: Annotated[bool, "nothing had to change"]


class EvacuationResult(TypedDict):
    """For this node, progress lines with `phase` (`moving`), `done`, `failed` and `total` come first."""

    moved: Annotated[int, "the number of process trees that moved"]


class IsUpResult(TypedDict):
    up: bool


class NodeTableRow(TypedDict):
    """The optional fields are those of `node.facts`, for a node that is up."""

    node: int
    address: str
    up: bool
    status: Annotated[int, "the bits of the hpc file `status`"]
    load: NotRequired[int]
    speed: NotRequired[int]
    cpus: NotRequired[int]
    util: NotRequired[int]
    mem: NotRequired[int]
    rmem: NotRequired[int]
    tmem: NotRequired[int]


class NodeTableResult(TypedDict):
    node: Annotated[int, "this node"]
    yardstick: Annotated[int, "the speed to which the loads are scaled"]
    nodes: list[NodeTableRow]


class WhoisResult(TypedDict):
    node: int
    address: str


@dataclass(frozen=True, kw_only=True)
class ProcessResult(ProcessRules):
    """A process's settings, as in its hpc files, and its place."""

    pid: int
    where: Annotated[int, "where it runs; 0 is here"]
    nmigs: Annotated[int, "how often it has moved"]
    cantmove: Annotated[list[str], "why it cannot move; empty if it can"]


class PlaceResult(TypedDict):
    pid: int


class PlacedResult(TypedDict):
    why_not: Annotated[str, "why it stays at home; empty if it has moved or ended"]


class ProcessListRow(TypedDict):
    pid: int
    where: Annotated[int, "where it runs; 0 is here"]
    nmigs: int
    lock: bool
    guest: NotRequired[Annotated[int, "of a guest: its home node"]]
    home_pid: NotRequired[Annotated[int, "of a guest: its PID at home"]]
    jail_of: NotRequired[Annotated[int, "of any process in a guest's jail: the guest's home node"]]
    home_uid: NotRequired[Annotated[int, "of the same processes: the guest's uid at home"]]
    home_user: NotRequired[Annotated[str, "of the same processes: the name of that uid at home, or empty"]]
    part_of: NotRequired[Annotated[int, "of a child that only serves a deputy: the deputy's PID"]]
    paused: NotRequired[Annotated[bool, "of a process that is paused because this node is short of memory"]]
    cpu_s: NotRequired[Annotated[float, "if it has been away: its CPU time on all nodes; if placed, with children"]]
    rss_bytes: NotRequired[Annotated[int, "if it is away: its resident memory"]]
    waiting: NotRequired[Annotated[bool, "if it is away: its host is unreachable"]]
    repeat_s: NotRequired[Annotated[float | None, "if it is away: the work that a recovery would repeat"]]
    why_lost: NotRequired[Annotated[str, "if `repeat_s` is null: why it would be lost with its host"]]
    why_lost_code: NotRequired[Annotated[str, "the stable code of that reason"]]
    kept_in: NotRequired[Annotated[str, "if it has been recovered: the directory of what the rollback took away"]]
    cantmove: NotRequired[Annotated[list[str], "if asked for"]]


class KeptFilesRow(TypedDict):
    path: str
    pid: Annotated[int, "the job from which a rollback has taken them"]
    uid: int
    made_s: Annotated[float, "Unix time"]


class ProcessListResult(TypedDict):
    processes: list[ProcessListRow]
    kept_files: Annotated[list[KeptFilesRow], "all directories of what rollbacks have taken away, oldest first"]
    node: Annotated[int, "this node"]


class ProcessTableResult(TypedDict):
    rows: list[ProcessRow]
    total: Annotated[int, "the number of processes that match"]
    all: Annotated[int, "the number of all processes"]
    away: Annotated[int, "how many of all are away"]
    users: list[str]


class ReniceResult(TypedDict):
    pid: int
    nice: int


class SignalSentResult(TypedDict):
    pid: int
    signal: str


class SendResult(TypedDict):
    pid: int
    to: Literal["home", "balance"]


class ConfigValue(TypedDict):
    key: Annotated[str, "SECTION.NAME; the section of a node setting is `admin`"]
    value: Annotated[str, "as JSON text"]
    origin: Annotated[str, "the path of a file, `mosctl` or `default`"]


class ConfigResult(TypedDict):
    values: list[ConfigValue]
    file: Annotated[str, "the path of openmosix.toml"]


def _names(names: Any) -> str:
    return ", ".join(f"`{name}`" for name in names)


def _evacuation(summary: str) -> VerbForm:
    return VerbForm(summary, EvacuationResult, {"node": NODE})


_EXAMINE = VerbArgument(bool, "false: do not examine the process, and leave `cantmove` empty")
_OWN_PID = VerbArgument(int, "a process of this node; the caller if 0 or absent")
_CANTMOVE = VerbArgument(bool, "also find out why each process cannot move, which is slow")
_STEERED = {"pid": PID, "start": VerbArgument(int, "its start time in clock ticks, from `process.table`", True)}

FORMS = {
    "admin.get": VerbForm("A node's settings.", SettingsResult, {"node": NODE}),
    "admin.set": VerbForm(
        "Changes and stores one setting.",
        ChangeResult,
        {
            "node": NODE,
            "name": VerbArgument(str, "a field of `AdminSettings`", True),
            "value": VerbArgument(Any, "its new value; a `speed` of null means the measured one", True),
        },
    ),
    "admin.decay": VerbForm(
        "Sets how fast the statistics of processes decay.",
        ChangeResult,
        {
            "node": NODE,
            "interval": VerbArgument(int, "seconds, 1 to 65535", True),
            "slow": VerbArgument(int, "per mille kept in an interval, up to 1000", True),
            "fast": VerbArgument(int, "the same, from 1 to `slow`", True),
        },
    ),
    "admin.expel": _evacuation("Sets `block` and sends all guests home."),
    "admin.bring": _evacuation("Sets `lstay` and brings the node's processes home."),
    "admin.drain": _evacuation("Sets `drain` and sends all guests home."),
    "admin.stop": _evacuation("Sets `stopped`, sends all guests home and brings the node's processes home."),
    "config.get": VerbForm("The configuration in force, and where each value comes from.", ConfigResult),
    "node.facts": VerbForm(
        "A node's load, speed and memory. `load` is scaled to this node's yardstick.", NodeFacts, {"node": NODE}
    ),
    "node.isup": VerbForm("Whether a node answers.", IsUpResult, {"node": NODE}),
    "node.table": VerbForm(
        "The facts of all configured nodes.",
        NodeTableResult,
        {"heard": VerbArgument(bool, "use recent gossip instead of asking each node")},
    ),
    "node.whois": VerbForm(
        "The address of a node, or the node with an address.",
        WhoisResult,
        {"node": NODE, "address": VerbArgument(str, "an IPv4 address; it takes precedence over `node`")},
    ),
    "process.get": VerbForm(
        "The settings and the place of a process.", ProcessResult, {"pid": PID, "cantmove": _EXAMINE}
    ),
    "process.set": VerbForm(
        "Changes settings of a process.",
        ProcessResult,
        {
            "pid": _OWN_PID,
            "set": VerbArgument(
                dict[str, Any],
                "new values by the names of the result's settings. The decay is chosen by 1 for one of "
                f"{_names(name for name in DECAY_TYPES if name != 'own')}, or by [rate, interval] for `own`. "
                "A process that sets its own `lock` to 0 also gets `consent`, and may then be moved inside a service",
                True,
            ),
            "cantmove": _EXAMINE,
        },
    ),
    "process.place": VerbForm(
        "Starts a process's next program on a node, or moves the process after that exec. Returns before the exec.",
        PlaceResult,
        {
            "pid": _OWN_PID,
            "to": VerbArgument(int | Literal["balance"], "the destination", True),
            "program": VerbArgument(str, "the ELF file that the exec will load; without it the process is moved"),
        },
    ),
    "process.placed": VerbForm("Waits for the end of a `process.place` to a node.", PlacedResult, {"pid": PID}),
    "process.list": VerbForm(
        "This node's processes, and where each runs.",
        ProcessListResult,
        {
            "cantmove": _CANTMOVE,
            "cantmove_of": VerbArgument(list[int], "with `cantmove`, examine only these processes"),
            "pids": VerbArgument(list[int], "list only these processes"),
        },
    ),
    "process.table": VerbForm(
        "A page of the process list. Only a process's owner and administrators see its arguments.",
        ProcessTableResult,
        {
            "pid": VerbArgument(int, "only this process"),
            "sort": VerbArgument(str, f"one of {_names(KEYS)}; `cpu` if absent"),
            "down": VerbArgument(bool, "sort in descending order; true if absent"),
            "user": VerbArgument(str, "only this user's processes"),
            "text": VerbArgument(str, "only processes that match this text"),
            "node": VerbArgument(int, "only processes that run there; 0 is at home, -1 is away"),
            "guests": VerbArgument(Literal["too", "none", "only"], "whether to list guests; `too` if absent"),
            "active_only": VerbArgument(bool, "leave out idle processes and openMosix's own"),
            "count": VerbArgument(int, f"the most rows, up to {MAX_TOLD}"),
            "cantmove": _CANTMOVE,
        },
    ),
    "process.renice": VerbForm(
        "Sets a nice value. Only an administrator may lower one.",
        ReniceResult,
        _STEERED | {"value": VerbArgument(int, "-20 to 19", True)},
    ),
    "process.signal": VerbForm(
        "Sends a signal.", SignalSentResult, _STEERED | {"name": VerbArgument(str, f"one of {_names(SIGNALS)}", True)}
    ),
    "guest.send": VerbForm(
        "Starts to send a guest away. Returns at once.",
        SendResult,
        _STEERED | {"to": VerbArgument(Literal["home", "balance"], "the destination", True)},
    ),
}
