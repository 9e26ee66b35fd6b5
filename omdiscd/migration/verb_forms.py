"""The arguments and results of the verbs of migration."""

from typing import Annotated, Literal, NotRequired, TypedDict

from migrated.checkpoint.saving.surroundings import KnownSurroundings
from migrated.checkpoint.saving.traits import JobTraits
from migrated.jail.guest_records import Away, GuestRecord
from migrated.wire.requests import AfterSave, MoveReport
from omdiscd.control.verb_form import PID, VerbArgument, VerbForm
from omdiscd.migration.checkpoint_jobs import JobStanding
from omdiscd.migration.log import Cursor, LoggedMove
from omdiscd.migration.recalls import RecallOrder


class AlreadyThere(TypedDict):
    """The process was at the destination already."""

    pid: int
    origin: int
    target: int
    already: bool


class CancelResult(TypedDict):
    pid: int
    node: Annotated[int, "where it runs; 0 is here"]
    moving: Annotated[bool, "the move has not ended yet"]


class WhereResult(TypedDict):
    pid: int
    node: Annotated[int, "where it runs; 0 is here"]
    nmigs: Annotated[int, "how often it has moved"]
    cpu_s: NotRequired[Annotated[float, "if it is away: the CPU time that its host reports for the root of its tree"]]
    rss_bytes: NotRequired[Annotated[int, "if it is away: the resident memory, likewise"]]


class PlainReason(TypedDict):
    """A reason as a value. Programs decide by `code` and `details`, never by the words."""

    code: Annotated[str, "stable; `unknown` for a cause that has no code"]
    details: dict[str, int | str]
    text: Annotated[str, "its entry in `reasons`"]
    sentence: str
    advice: Annotated[str, "may be empty"]


class CantmoveResult(TypedDict):
    pid: int
    reasons: Annotated[list[str], "the lines of the hpc file `cantmove`; empty if it can move"]
    causes: Annotated[list[PlainReason], "the same as values"]


class AwayResult(TypedDict):
    away: list[Away]


class GuestsResult(TypedDict):
    guests: list[GuestRecord]


class MovesOfNode(TypedDict):
    moves: Annotated[list[LoggedMove], "oldest first"]
    life: Annotated[str, "for the next call's `Cursor`"]
    serial: Annotated[int, "likewise"]


class MovesResult(TypedDict):
    nodes: Annotated[dict[str, MovesOfNode], "by home node; another node is left out if it is silent or has no news"]


class CheckpointResult(TypedDict):
    notices: list[str]


class RestartResult(TypedDict):
    """Empty."""


class NoteResult(TypedDict):
    """Empty."""


class CheckpointedJob(TypedDict):
    path: str
    uid: int
    pid: int
    command: str
    every_s: int
    saved_s: Annotated[float, "the time of the last checkpoint, since 1970; 0 if there is none"]
    problem: Annotated[str, "why a running job is not protected, or why another is not restarted; may be empty"]
    state: Annotated[JobStanding, "`saved`: a shutdown or a hangup has ended it, and a boot restarts it"]


class CheckpointedJobs(TypedDict):
    jobs: list[CheckpointedJob]


_FILE = VerbArgument(str, "the absolute path of the checkpoint", is_required=True)

FORMS = {
    "migrate": VerbForm(
        "Moves a process tree, and returns when it runs at the destination. Progress lines name the `phase`.",
        MoveReport | AlreadyThere,
        {
            "pid": PID,
            "to": VerbArgument(int | Literal["home", "balance"], "the destination; 0 or absent is home, -1 is balance"),
            "recall": VerbArgument(RecallOrder, "sent by a home shim; ignored unless the caller is an administrator"),
            "needs": VerbArgument(list[str], "likewise; in place of `to`, any node with these processor features"),
        },
    ),
    "migrate-cancel": VerbForm(
        "Cancels a `migrate` if it still can, and waits for its end.", CancelResult, {"pid": PID}
    ),
    "recover": VerbForm(
        "Brings a process tree home at once: from its recovery point, unless its host answers.",
        MoveReport,
        {"pid": PID, "inexact": VerbArgument(bool, "do so even if other processes have used what it has written")},
    ),
    "checkpoint": VerbForm(
        "Sends a process tree to its own user, for a [checkpoint](checkpoints.md). For `migrate` only.",
        CheckpointResult,
        {
            "pid": PID,
            "fd": VerbArgument(int, "the caller's descriptor of one end of a socket pair", is_required=True),
            "then": VerbArgument(
                AfterSave, "what the tree does once it is stored; `check` sends no memory", is_required=True
            ),
        },
    ),
    "restart": VerbForm(
        "Starts a restarter with the caller's rights, for a [restart](checkpoints.md). For `mosrun` only.",
        RestartResult,
        {"fd": VerbArgument(int, "the caller's descriptor of a socket at which the file waits", is_required=True)},
    ),
    "checkpoint.note": VerbForm(
        "Lists the caller as the saver of a [job with checkpoints](checkpoints.md). For `mosrun` only.",
        NoteResult,
        {
            "path": _FILE,
            "pid": PID,
            "command": VerbArgument(str, "the job's name", is_required=True),
            "every_s": VerbArgument(int, "the time between two saves", is_required=True),
            "saved_s": VerbArgument(float, "as in `checkpoint.list`"),
            "problem": VerbArgument(str, "likewise"),
            "refusals": VerbArgument(int, "how often it could not end the job for a shutdown"),
            "is_batch_job": VerbArgument(bool, "a batch system has started it, so the boot does not restart it"),
            "tmpdir": VerbArgument(str, "the TMPDIR that `mosrun` has made for it"),
            "is_hung_up": VerbArgument(bool, "a hangup has stopped it, and the next save is to end it"),
            "logs": VerbArgument(list[tuple[int, int]], "as `checkpoint.surroundings` gave them at its start"),
        },
    ),
    "checkpoint.surroundings": VerbForm(
        "How a job of the caller is saved, and what it shares with other processes. For `mosrun` and `migrate` only.",
        KnownSurroundings,
        {"pid": PID},
    ),
    "checkpoint.traits": VerbForm(
        "A summary of whatever could keep a job of the caller from being saved. For `mosrun` only.",
        JobTraits,
        {"pid": PID},
    ),
    "checkpoint.pause": VerbForm(
        "Pauses the listed jobs until each is saved, if there are many. For `omdiscd --save-jobs` only.", NoteResult
    ),
    "checkpoint.forget": VerbForm(
        "Takes a job of the caller off the list, unless another process saves it.", NoteResult, {"path": _FILE}
    ),
    "checkpoint.list": VerbForm(
        "The caller's jobs of `mosrun --checkpoint` on this node; for an administrator, all.", CheckpointedJobs
    ),
    "where": VerbForm("Where a process runs.", WhereResult, {"pid": PID}),
    "cantmove": VerbForm("Why a process cannot move.", CantmoveResult, {"pid": PID}),
    "away": VerbForm("This node's process trees that are away.", AwayResult),
    "guests": VerbForm("The guests on this node.", GuestsResult),
    "moves": VerbForm(
        "The recent moves of all nodes.",
        MovesResult,
        {"seen": VerbArgument(dict[str, Cursor], "by node number, the position up to which the caller has read")},
    ),
}
