"""What a home shim and a guest shim say to each other, as typed messages.

One tagged msgpack map in one length-prefixed frame (`omprotocol.frames`' layout).  The guest's node is trusted
with its guest and with nothing else: every field that reaches the kernel at home is checked where it is used.
Pure: bytes to structs and back.
"""

from __future__ import annotations

from typing import Any

import msgspec

from migrated.core.addresses import Addresses
from migrated.core.compatibility import FIRST_PROTOCOL
from migrated.core.cpu_time import NO_TIME, Times, Used
from migrated.core.devices import KnownDevices
from migrated.linux.socket_options import Option
from migrated.probe.sched_attributes import Attributes, Settings
from migrated.probe.socket_state import OpenSocket
from migrated.relay.fifo_messages import FifoMessage
from migrated.relay.input_messages import InputAnswer, InputOffer
from migrated.relay.packet_pipes import PacketPipe
from migrated.relay.socket_messages import SocketMessage
from migrated.relay.spec import RelaySpec
from migrated.resources.inet.messages import NetworkMessage
from migrated.resources.inet.socket_states import SocketState
from migrated.resources.sysv.sem_undo import Undo
from migrated.resources.tasks.exec_names import Named
from migrated.resources.tasks.messages import SignalMessage
from migrated.wire.channel_state import OwnMemory, OwnPipe, OwnSocket
from migrated.wire.link_messages import LinkMessage
from migrated.wire.recall_messages import RecallMessage
from omprotocol.errors import MosixError


class BadMessage(MosixError):
    """The other shim sent bytes that are no message of this protocol."""

    def __init__(self, why: str) -> None:
        super().__init__("bad-message", f"The other shim sent an unreadable message: {why}.")


class Message(msgspec.Struct, tag_field="t"):
    """Base of all messages.  A tag is part of the protocol: it stays when its class is renamed."""


class Hello(Message, tag="Hello"):
    """First message of every connection: which migration, the secret of the offer, and the protocol agreed in it."""

    migration_id: str
    token: str
    protocol: int = FIRST_PROTOCOL


class TerminalState(msgspec.Struct):
    """Modes and size of a terminal: `tcgetattr` as Python gives it, flattened, and rows, columns, pixels."""

    modes: list[int]
    speeds: list[int]
    characters: list[bytes]
    size: list[int]


class OwnTerminal(msgspec.Struct):
    """A pseudo terminal that a family has for itself: its state, the group in its foreground (0 unknown), and what its
    master and its slave have not read yet.
    """

    state: TerminalState
    foreground: int
    output: bytes
    input: bytes


class Images(Message, tag="Images"):
    """Images of the process, or parts of them, by name.  With the last of them: restore all up to the gate."""

    images: dict[str, bytes]
    are_complete: bool = True


class Prepare(Message, tag="Prepare"):
    """Make a jail for this process, while home dumps it.  `members`: descendants with deputies of their own;
    `attributes`: by thread, what no image holds (see migrated.probe.sched_attributes); `undo`: by process, on semaphores;
    `file_systems`: kinds by mount point; `devices`: None for a family that does not walk through directories;
    `used`: CPU time by process, empty when that is not carried; `followed`: see common_offsets.
    """

    jail: dict[str, Any]
    relays: list[RelaySpec]
    tracked: dict[str, int]
    followed: dict[int, tuple[int, int]] = {}
    terminal: TerminalState | None = None
    foreground: bool = False
    has_tmpfiles: bool = False
    members: list[int] = []
    addresses: Addresses | None = None
    attributes: dict[int, Attributes] = {}
    undo: dict[int, Undo] = {}
    packet_pipes: list[PacketPipe] = []
    socket_states: list[SocketState] = []
    file_systems: dict[str, str] = {}
    devices: KnownDevices | None = None
    used: dict[int, Used] = {}


class Go(Message, tag="Go"):
    """The journal has decided: let the body run, under leases of `lease_s` and held for `grace_s` after one."""

    epoch: int
    lease_s: float
    grace_s: float


class Refuse(Message, tag="Refuse"):
    """The move is called off: kill the copy, it never ran."""


class Finish(Message, tag="Finish"):
    """The body has another place now (or its original was killed): kill it without reporting its end."""


class Signal(Message, tag="Signal"):
    """A signal that reached the original at home; `info` is the kernel's 128-byte siginfo.

    `pid`: the descendant whose original it reached, 0 for the process itself.  `group`: it is for the whole process
    group; when a key of the terminal sent it, for all of the foreground.  `turn`, of a SIGCONT: how often home has let
    the process itself go on here.
    """

    signo: int
    info: bytes
    pid: int = 0
    group: bool = False
    turn: int = 0


class Orphaned(Message, tag="Orphaned"):
    """The parent of the original has died: the body gets another one, too."""


class Data(Message, tag="Data"):
    """Bytes of a relay, either way."""

    relay: int
    data: bytes


class Taken(Message, tag="Taken"):
    """So many bytes of a relay were written to their destination: the sender may read on.

    A negative count: so many of another sender's are still to be written before its own.
    """

    relay: int
    count: int


class OffsetMoved(Message, tag="OffsetMoved"):
    """The file that was descriptor `fd` at departure has this offset here; `as_told`: since the other side said so."""

    fd: int
    offset: int
    as_told: bool = False


class EndOfInput(Message, tag="EndOfInput"):
    """The source of a relay is at its end."""

    relay: int


class Broken(Message, tag="Broken"):
    """The destination of a relay has no reader any more."""

    relay: int


class TerminalSet(Message, tag="TerminalSet"):
    """The home terminal changed: its size, its modes, or whether the body's group is in the foreground."""

    size: list[int] | None = None
    modes: TerminalState | None = None
    foreground: bool | None = None


class ModesChanged(Message, tag="ModesChanged"):
    """The body changed the modes of its terminal."""

    terminal: TerminalState


class LeaseAsked(Message, tag="LeaseAsked"):
    """The guest shim asks to go on; home answers with the same number.  Number 0 is a sign of life, unanswered."""

    number: int


class LeaseGranted(Message, tag="LeaseGranted"):
    """Home still wants this epoch to run; `changes`: what somebody at home has set anew, by PID."""

    number: int
    changes: dict[int, Settings] = {}


class AtGate(Message, tag="AtGate"):
    """The copy is complete and has not executed one instruction."""


class Running(Message, tag="Running"):
    """The copy runs."""


class Failed(Message, tag="Failed"):
    """What was asked for could not be done; the body is as it was before."""

    why: str


class BodyEnded(Message, tag="BodyEnded"):
    """The body's life is over: `how` is exit, signal or core.  Offsets of its files by descriptor key.

    `orphans`: descendants that live on at the guest's node, whose relays and files stay until the last has ended.
    `used`: CPU time of its whole life, with that of its children.
    """

    how: str
    status: int
    offsets: dict[str, int]
    orphans: int = 0
    used: Times = NO_TIME


class MemberGone(Message, tag="MemberGone"):
    """A descendant with a deputy of its own has ended and was waited for by its parent."""

    pid: int


class MemberStopped(Message, tag="MemberStopped"):
    """A descendant with a deputy of its own was stopped, or goes on."""

    pid: int
    stopped: bool


class BodyStopped(Message, tag="BodyStopped"):
    """The body was stopped by this signal, after the SIGCONT of this `turn`."""

    signo: int
    turn: int = 0


class BodyContinued(Message, tag="BodyContinued"):
    """The body goes on."""


class Usage(Message, tag="Usage"):
    """Use on the host: seconds of CPU, resident bytes, seconds of waiting for a CPU; the first two of each member."""

    cpu_s: float
    rss_bytes: int
    run_delay_s: float = 0.0
    members: dict[int, tuple[float, int]] = {}


class Capture(Message, tag="Capture"):
    """Stop the body and send all of it home, for refilling the original in place."""


class Captured(Message, tag="Captured"):
    """The body's state (the deputy room's own encoding), unread input by relay, offsets by descriptor, and what
    the body's descriptors show for each relay.  `members`: the states of its living descendants; `zombies`: PID and
    wait status of those that have ended and were not waited for; `filled_pipes`: links of pipes that hold bytes;
    `terminals`: their own, by path; `foreground`: the group in that of the relayed terminal, 0 unknown; `sockets`: the
    TCP and UDP sockets that hold no bytes, by link;
    `system_v`: whether the originals might lack System V objects; `processors`: how many the node has;
    `datagrams`: those that were not read, as frames; `calls`: how many TCP connections wait for it to accept them;
    `devices`, `used`: as for Prepare; `own_pipes`, `own_sockets`, `own_memory`: what they have for themselves;
    `options`: of all their sockets, by link.
    """

    state: bytes
    unread: dict[int, bytes]
    offsets: dict[str, int]
    links: dict[int, str]
    members: list[bytes] = msgspec.field(default_factory=list)
    zombies: dict[int, int] = msgspec.field(default_factory=dict)
    attributes: dict[int, Attributes] = msgspec.field(default_factory=dict)
    processors: int = 1
    terminals: dict[str, OwnTerminal] = msgspec.field(default_factory=dict)
    foreground: int = 0
    filled_pipes: list[str] = msgspec.field(default_factory=list)
    sockets: dict[str, OpenSocket] = msgspec.field(default_factory=dict)
    system_v: bool = False
    datagrams: list[bytes] = msgspec.field(default_factory=list)
    calls: int = 0
    devices: KnownDevices | None = None
    used: dict[int, Used] = {}
    own_pipes: list[OwnPipe] = msgspec.field(default_factory=list)
    own_sockets: list[OwnSocket] = msgspec.field(default_factory=list)
    own_memory: list[OwnMemory] = msgspec.field(default_factory=list)
    options: dict[str, list[Option]] = msgspec.field(default_factory=dict)


class WantPages(Message, tag="WantPages"):
    """The captured body's memory, please."""


class Pages(Message, tag="Pages"):
    """Part of the memory of the body, or of its descendant `pid`."""

    address: int
    data: bytes
    pid: int = 0


class PagesEnd(Message, tag="PagesEnd"):
    """All of the memory was sent."""


class Resume(Message, tag="Resume"):
    """Coming home (or going on) failed: let the body run on where it is."""


class Resumed(Message, tag="Resumed"):
    """The body runs on; whatever was answered to orders before that one has been sent."""


class SendOn(Message, tag="SendOn"):
    """Freeze and dump the body, its pages to the named place, its images in the answer."""

    address: str
    port: int
    node: int
    migration_id: str
    token: str


class Dumped(Message, tag="Dumped"):
    """The body is dumped and frozen, and its Images were sent.  `keys`: CRIU's names of the relays there; `offsets`: of
    every open descriptor; `personality`: see personality(2); `datagrams`: as for Captured; `inside`: as in Addresses;
    `devices`, `used`: as for Prepare.
    """

    keys: dict[int, str]
    unread: dict[int, bytes]
    offsets: dict[str, int]
    personality: int = 0
    attributes: dict[int, Attributes] = msgspec.field(default_factory=dict)
    undo: dict[int, Undo] = msgspec.field(default_factory=dict)
    packet_pipes: list[PacketPipe] = msgspec.field(default_factory=list)
    socket_states: list[SocketState] = msgspec.field(default_factory=list)
    datagrams: list[bytes] = msgspec.field(default_factory=list)
    inside: list[tuple[bytes, int, bytes, int]] = msgspec.field(default_factory=list)
    devices: KnownDevices | None = None
    used: dict[int, Used] = {}


AnyMessage = (
    Hello
    | Images
    | Prepare
    | Go
    | Refuse
    | Finish
    | Signal
    | Orphaned
    | Data
    | Taken
    | InputOffer
    | InputAnswer
    | OffsetMoved
    | EndOfInput
    | Broken
    | LinkMessage
    | SocketMessage
    | NetworkMessage
    | FifoMessage
    | SignalMessage
    | RecallMessage
    | TerminalSet
    | ModesChanged
    | LeaseAsked
    | LeaseGranted
    | AtGate
    | Running
    | Failed
    | BodyEnded
    | MemberGone
    | MemberStopped
    | BodyStopped
    | BodyContinued
    | Usage
    | Named
    | Capture
    | Captured
    | WantPages
    | Pages
    | PagesEnd
    | Resume
    | Resumed
    | SendOn
    | Dumped
)
