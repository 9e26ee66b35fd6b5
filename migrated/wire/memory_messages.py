"""The messages by which home directs a pre-copy whose source is a host, and those that bring files in memory."""

import msgspec

from migrated.wire.messages import Message

RUNS_PER_MESSAGE = 500_000
"""So many runs fit into a frame.  Pages in further runs are sent again."""


class Area(msgspec.Struct, frozen=True):
    """A private anonymous mapping that is copied in the rounds.

    `heap_start`: if it is part of the heap, where that begins.  `flags`: some of its VmFlags in /proc/PID/smaps.
    """

    start: int
    end: int
    heap_start: int = 0
    flags: frozenset[str] = frozenset()


class AttachmentData(Message, tag="AttachmentData"):
    """From the host, ahead of Captured: part of the file in memory to which a section refers by `number`."""

    number: int
    name: str
    offset: int
    data: bytes


class InspectMemory(Message, tag="InspectMemory"):
    """From home: say how the tree's memory can be sent."""


class MemoryLayout(Message, tag="MemoryLayout"):
    """How a tree's memory can be sent.

    `can_stream`: by the page stream, and not only through CRIU's page server.  `pids`: its processes, by PID at
    home.  `areas`: what to pre-copy of each; if there are none, `why_not` gives the reason.  `would_multiply`: see
    `migrated.probe.forked_memory`.  `why_not_on`: a reason against a move on.
    """

    can_stream: bool
    pids: list[int] = msgspec.field(default_factory=list)
    areas: dict[int, list[Area]] = msgspec.field(default_factory=dict)
    why_not: str = ""
    would_multiply: bool = False
    why_not_on: str = ""


class StartRounds(Message, tag="StartRounds"):
    """From home: send `areas` in rounds while the tree runs.  Resume cancels this.

    The page stream's keys derive from `secret`.  The host connects to `address` and `port`; without them, home connects
    to the host's port for pages.  `may_compress`: see PageStream.
    """

    areas: dict[int, list[Area]]
    secret: str
    address: str = ""
    port: int = 0
    may_compress: bool = False


class RoundsStatus(Message, tag="RoundsStatus"):
    """The progress of the rounds.  `left_bytes`: of the current round or, when they are over, for the freeze.

    `why_not`: when they are over, the reason if the move is stop-and-copy after all.
    """

    rounds: int = 0
    left_bytes: int = 0
    sent_bytes: int = 0
    bytes_per_s: float = 0.0
    is_over: bool = False
    why_not: str = ""
