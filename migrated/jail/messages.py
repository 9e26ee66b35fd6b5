"""The requests of a supervisor to its jail, and the jail's events.

Between a `Jail` and its subreaper they travel as JSON objects, with the tag under "op" or "ev".  A `PlacedJob`
translates them from and to the packets of its spawner.  Both ends are of the same release.
"""

import os
import socket
from collections.abc import Sequence
from typing import Any

import msgspec

from migrated.core.page_runs import Run
from migrated.linux import seqpacket


class _Request(msgspec.Struct, frozen=True, tag_field="op"):
    pass


class RestoreBody(_Request, frozen=True, tag="restore"):
    """Restore the guest by CRIU, up to the post-restore barrier.  Carries a descriptor for each of `keys`."""

    keys: list[str] = []
    tty_keys: list[str] = []
    """CRIU's keys that get the jail's terminal."""
    track: dict[str, int | tuple[int, int]] = {}
    """By the key to report its file offset under: a descriptor's number in the guest, or a PID and a number."""
    heard: bool = False
    """Whether to intercept system calls; the supervisor must then serve the listener."""
    stats: bool = False
    """For this and the next, see `filter_program`."""
    polls: bool = False
    watched_fds: list[int] = []
    watched_memory: list[Run] = []
    watches: bytes = b""
    """See `JailNeeds`."""
    """See `filter_program`."""


class ReleaseBody(_Request, frozen=True, tag="go"):
    """Let the body run that waits at the barrier, or before its execve(2)."""


class AbortRestore(_Request, frozen=True, tag="refuse"):
    """At the barrier: do not let the body run."""


class DeliverSignal(_Request, frozen=True, tag="signal"):
    """Send a signal to `pid`, by default the guest.  `turn`: the sequence number of a SIGCONT."""

    signo: int
    pid: int | None = None
    turn: int = 0
    group: bool = False
    """Whether to send it to the whole process group, and to confirm that with `GroupSignaled`."""


class QueueSignal(_Request, frozen=True, tag="queue"):
    """Like `DeliverSignal`, with the 128 bytes of a siginfo."""

    siginfo: bytes
    pid: int | None = None
    turn: int = 0


class SetForeground(_Request, frozen=True, tag="foreground"):
    """Make the guest's group the terminal's foreground group, or take that away."""

    value: bool


class DumpBody(_Request, frozen=True, tag="dump"):
    """Dump the frozen guest into the directory `name` of `work_dir`.

    It may carry the socket of a page server.  `Jail` adds the socket of the helper that runs the dump.
    """

    name: str
    external: list[str] = []
    leave_running: bool = True
    timeout_s: int = 10
    unscanned: dict[int, list[tuple[int, int]]] | None = None
    """If given, the memory is left in the process; see `DumpRequest`."""


class LeaveParent(_Request, frozen=True, tag="leave"):
    """The parent at home has died: reparent the guest to PID 1."""


class MarkRequests(_Request, frozen=True, tag="mark"):
    """Do nothing.  Once the jail has read this, all earlier requests are done."""


class ReportOffsets(_Request, frozen=True, tag="offsets"):
    """Answer with `TrackedOffsets`."""


class ReportLastId(_Request, frozen=True, tag="last-id"):
    """Answer with `LastId`."""


class SetLastId(_Request, frozen=True, tag="set-last-id"):
    """Give new processes and threads the ids after `value`."""

    value: int


class KillBody(_Request, frozen=True, tag="kill"):
    """Send SIGKILL to the guest."""


class QuitJail(_Request, frozen=True, tag="quit"):
    """Shut the jail down."""


JailRequest = (
    RestoreBody
    | ReleaseBody
    | AbortRestore
    | DeliverSignal
    | QueueSignal
    | SetForeground
    | DumpBody
    | LeaveParent
    | MarkRequests
    | ReportOffsets
    | ReportLastId
    | SetLastId
    | KillBody
    | QuitJail
)


class _Event(msgspec.Struct, frozen=True, tag_field="ev"):
    pass


class JailFailure(_Event, frozen=True):
    """Any event that reports a failure.  `log`: the end of CRIU's.  `causes`: see `Reason.to_wire`."""

    message: str
    log: list[str] = []
    causes: list[dict[str, Any]] = []


class RootMounted(_Event, frozen=True, tag="mounted"):
    """The FUSE root is mounted, and must be served from now on."""


class ProcOpened(_Event, frozen=True, tag="proc"):
    """Carries a descriptor of the /proc of a standing jail."""


class JailReady(_Event, frozen=True, tag="ready"):
    """The jail is built; a placed job waits before its execve(2).  `tty_key`: the terminal's key for a dump."""

    pid: int = 0
    tty_key: str | None = None


class BuildFailed(JailFailure, frozen=True, tag="failed"):
    """The jail could not be built, or has broken down."""


class ListenerOpened(_Event, frozen=True, tag="listener"):
    """Carries the seccomp notification descriptor; see linux/seccomp_notify.py."""


class MemoryMapped(_Event, frozen=True, tag="made"):
    """The guest's memory may be written."""


class BarrierReached(_Event, frozen=True, tag="gate"):
    """The guest is complete, but has not run an instruction."""

    pid: int


class BodyRestored(_Event, frozen=True, tag="restored"):
    """The guest runs."""

    pid: int


class RestoreAborted(_Event, frozen=True, tag="refused"):
    """The answer to `AbortRestore`.  The jail is unusable."""


class RestoreFailed(JailFailure, frozen=True, tag="restore-failed"):
    """The jail is unusable."""


class NeverRan(JailFailure, frozen=True, tag="never-ran"):
    """The program of a placed job has not run and never will.  The last event; it can follow `ReleaseBody`."""


class RootEnded(_Event, frozen=True, kw_only=True):
    """The root of the process tree has ended.  `others`: the PIDs of its living descendants."""

    offsets: dict[str, int]
    user_s: float
    system_s: float
    others: list[int]


class RootExited(RootEnded, frozen=True, tag="exit"):
    status: int


class RootKilled(RootEnded, frozen=True, tag="signaled"):
    signo: int
    core: bool


class RootStopped(_Event, frozen=True, tag="stopped"):
    """`turn`: the highest that the jail had been sent."""

    signo: int
    turn: int
    offsets: dict[str, int]


class RootContinued(_Event, frozen=True, tag="continued"):
    offsets: dict[str, int]


class BodyDumped(_Event, frozen=True, tag="dumped"):
    name: str
    duration_s: float
    offsets: dict[str, int]


class DumpFailed(JailFailure, frozen=True, kw_only=True, tag="dump-failed"):
    name: str


class TrackedOffsets(_Event, frozen=True, tag="offsets"):
    """The file offsets, by the keys of `RestoreBody.track`, or by the number of each file that a placed job opened."""

    offsets: dict[str, int]


class LastId(_Event, frozen=True, tag="last-id"):
    """The id that the jail's newest process or thread has got."""

    value: int


class GroupSignaled(_Event, frozen=True, tag="told"):
    """See `DeliverSignal.group`."""


class RequestRefused(JailFailure, frozen=True, kw_only=True, tag="refused-op"):
    """`op`: the tag of the request."""

    op: str


class JailGone(JailFailure, frozen=True, tag="gone"):
    """The jail has exited.  Made by the reader of its events, as the last one."""


JailEvent = (
    RootMounted
    | ProcOpened
    | JailReady
    | BuildFailed
    | ListenerOpened
    | MemoryMapped
    | BarrierReached
    | BodyRestored
    | RestoreAborted
    | RestoreFailed
    | NeverRan
    | RootExited
    | RootKilled
    | RootStopped
    | RootContinued
    | BodyDumped
    | DumpFailed
    | TrackedOffsets
    | LastId
    | GroupSignaled
    | RequestRefused
    | JailGone
)

# This compiles the types once, in the zygote.  In the jail nothing can be imported.
msgspec.json.Decoder(tuple[JailRequest, JailEvent])


def root_ended(status: int, offsets: dict[str, int], user_s: float, system_s: float, others: list[int]) -> JailEvent:
    """The event for the end of the root with this status of wait(2)."""
    if os.WIFEXITED(status):
        return RootExited(os.WEXITSTATUS(status), offsets=offsets, user_s=user_s, system_s=system_s, others=others)
    signo, core = os.WTERMSIG(status), os.WCOREDUMP(status)
    return RootKilled(signo, core, offsets=offsets, user_s=user_s, system_s=system_s, others=others)


def tag_of(message: JailRequest | JailEvent) -> str:
    """The name of the message's type in JSON and in logs."""
    return str(message.__struct_config__.tag)


def to_json(message: JailRequest | JailEvent) -> dict[str, Any]:
    """The message as a JSON object."""
    fields: dict[str, Any] = msgspec.to_builtins(message, str_keys=True)
    return fields


def request_from(fields: dict[str, Any]) -> JailRequest:
    """The request in a JSON object.  Raises msgspec.ValidationError."""
    request: JailRequest = msgspec.convert(fields, JailRequest, str_keys=True)
    return request


def event_from(fields: dict[str, Any]) -> JailEvent:
    """The event in a JSON object.  Raises msgspec.ValidationError."""
    event: JailEvent = msgspec.convert(fields, JailEvent)
    return event


def send_event(sock: socket.socket, event: JailEvent, fds: Sequence[int] = ()) -> None:
    """Send an event to the supervisor.  Raises OSError if that is gone."""
    seqpacket.send(sock, to_json(event), list(fds))
