"""The messages of the commit protocol between a home shim and a guest shim, and the base classes of all others.

A resource kind defines its own messages and sections in its folder.  The host is trusted with its guest and nothing
else: every field that reaches the kernel at home is checked where it is used.  Pure.
"""

import enum
from typing import Any, ClassVar, TypedDict, cast

import msgspec

from migrated.core.compatibility import PROTOCOL
from migrated.core.xsave import XsaveLayout
from migrated.linux.cgroup_limits import JobLimits
from migrated.probe.sched_attributes import Attributes, SchedulerSettings
from migrated.wire.relay_spec import RelaySpec
from omprotocol.errors import MosixError
from omprotocol.reason import Reason

REMOTE_CHILDREN = -1
"""As the `pid` of a Signal: every process of the root's process group that has no deputy."""


class BadMessage(MosixError):
    """The other shim sent bytes that are no message of this protocol."""

    def __init__(self, why: str) -> None:
        super().__init__("bad-message", f"The other shim sent an unreadable message: {why}.")


class Delivery(enum.Enum):
    """When the guest shim handles a message from home."""

    ORDER = enum.auto()
    """After all earlier orders are complete.  The handler may wait."""
    STREAM = enum.auto()
    """In sequence with the orders, but without a task switch if none is pending."""
    PACKET = enum.auto()
    """At once, unless a pending order `holds_packets`."""
    URGENT = enum.auto()
    """At once, even during an order, which may be waiting for this very message."""
    UPDATE = enum.auto()
    """At once, and before any later message, however urgent.  The handler may wait briefly."""


class Message(msgspec.Struct, tag_field="t"):
    """Base of all messages.  Every subclass with a tag is part of the protocol."""

    is_effect: ClassVar[bool] = True
    """Once home has handled it, the copy counts as having run, and the original may never be resumed."""
    is_observable: ClassVar[bool] = False
    """A program at the other end can see it, so pending updates such as file offsets are sent first."""
    delivery: ClassVar[Delivery] = Delivery.ORDER
    holds_packets: ClassVar[bool] = False
    """Later network packets must not overtake it."""

    @property
    def is_harmless(self) -> bool:
        """Whether it takes nothing from home and changes nothing there, so that a recovery point stays valid."""
        return not self.is_effect


class Section(msgspec.Struct):
    """Fields that one resource kind adds to the message classes in `carriers`.  Every field needs a default.

    On the wire these fields stand beside the message's own, so their names must be unique within that message.
    """

    carriers: ClassVar[tuple[type[Sectioned], ...]]


class Sectioned(Message, dict=True):
    """A message to which resource kinds add their sections."""

    @property
    def sections(self) -> dict[type[Section], Section]:
        """The sections of this message, by class."""
        return cast("dict[type[Section], Section]", vars(self).setdefault("_sections", {}))

    def section[SectionT: Section](self, kind: type[SectionT]) -> SectionT:
        """Return this message's section of class `kind`, with default values if the sender added none."""
        return cast("SectionT", self.sections.get(kind) or kind())

    def add(self, section: Section) -> None:
        """Add `section` to this message."""
        assert type(self) in section.carriers
        self.sections[type(section)] = section


class Hello(Message, tag="Hello"):
    """First message of every connection: the migration, the secret of the offer, and the protocol agreed in it."""

    migration_id: str
    token: str
    protocol: int = PROTOCOL


class JailFacts(TypedDict, total=False):
    """What home tells a host about a process.  `migrated.jail.spec.JailSpec` explains the fields of the same names.

    The host requires the four process IDs and `clocks_ns`.  Keys that are not listed here are dropped on decoding.
    """

    pid: int
    ppid: int
    pgid: int
    sid: int
    uid: int
    gid: int
    groups: list[int]
    hostname: str
    start_ticks: dict[int, int]
    personality: int
    ctty: bool
    lacks_terminal: bool
    foreground: bool
    foreground_pgid: int
    tty_index: int | None
    children_from: int
    children_until: int
    limits: JobLimits
    has_ipv6: bool
    clocks_ns: tuple[int, int]
    """Home's CLOCK_MONOTONIC and CLOCK_BOOTTIME."""
    mfs_at_home: str


class Prepare(Sectioned, tag="Prepare"):
    """From home: build a jail for this process while it is being dumped.

    `members`: the descendants that have deputies; `attributes`: by thread, the scheduling state that CRIU's images
    lack.  `is_traced`: the tree has run on a processor of another kind;
    `had_other_layout`: on one with other registers.  `hides_avx512`: a placed program is not to use it.
    """

    jail: JailFacts
    relays: list[RelaySpec]
    members: list[int] = []
    attributes: dict[int, Attributes] = {}
    is_traced: bool = False
    had_other_layout: bool = False
    hides_avx512: bool = False


class ImageFiles(Message, tag="Images"):
    """CRIU images, or parts of them, by file name.  After the last one the guest restores up to the barrier."""

    images: dict[str, bytes]
    are_complete: bool = True


class AtBarrier(Message, tag="AtGate"):
    """From the host: the copy is complete, and waits at the post-restore barrier without having run.

    `streamed_bytes`: what the last pass of the page stream has carried.
    """

    streamed_bytes: int = 0
    revision: int = 10
    """Only a home shim of PREVIOUS_PROTOCOL reads it."""


class Go(Message, tag="Go"):
    """Home has committed: run the copy, under leases of `lease_s`, and keep it for `grace_s` after one lapses."""

    epoch: int
    lease_s: float
    grace_s: float


class Running(Message, tag="Running"):
    """From the host: the copy runs."""


class Refuse(Message, tag="Refuse"):
    """From home: the move is called off.  Kill the copy, which never ran."""


class Finish(Message, tag="Finish"):
    """From home: the process runs elsewhere, or its deputy was killed.  Kill the body without reporting its exit."""


class Failed(Message, tag="Failed"):
    """From the host: home's request has failed, and the body is as it was before.

    `causes`: see `Reason.to_wire`.
    """

    why: str
    causes: list[dict[str, Any]] = []

    @classmethod
    def by(cls, error: BaseException, why: str) -> Failed:
        """The message `why` with the causes of `error`."""
        return cls(why, [cause.to_wire() for cause in error.causes] if isinstance(error, MosixError) else [])

    @property
    def reasons(self) -> list[Reason]:
        return [Reason.from_wire(cause) for cause in self.causes]


class LeaseRequest(Message, tag="LeaseAsked"):
    """The guest asks for a lease, and home answers with the same number.  Number 0 is a heartbeat, with no answer."""

    is_effect = False
    number: int


class LeaseGranted(Message, tag="LeaseGranted"):
    """From home: the lease is granted, and the body may keep running.

    With the number 0 it grants nothing, and has `changes`: what renice, taskset or prlimit have set on the deputies.
    """

    delivery = Delivery.URGENT
    number: int
    changes: dict[int, SchedulerSettings] = {}


class Signal(Message, tag="Signal"):
    """From home: a signal has reached a deputy.  `info` is the kernel's 128-byte siginfo.

    `pid`: the descendant that the signal is for, 0 for the root.  `group`: it is for the whole process group or, if a
    terminal key sent it, for the foreground group.  `turn`: for a SIGCONT, the number of SIGCONTs that home has sent to
    the root at this host.
    """

    is_observable = True
    signo: int
    info: bytes
    pid: int = 0
    group: bool = False
    turn: int = 0


class Orphaned(Message, tag="Orphaned"):
    """From home: the deputy's parent has died, so the body is reparented too."""


class ChildForked(Message, tag="ChildBorn"):
    """From the host: the tree has forked a process that has no deputy.  Sent only for the first such process."""

    is_effect = False


class BodyEnded(Sectioned, tag="BodyEnded"):
    """From the host: the root process has ended.  `how` is exit, signal or core.

    `offsets`: the final offsets of its tracked files.  `orphans`: how many descendants live on.  Relays and files are
    served until the last descendant has ended.
    """

    how: str
    status: int
    offsets: dict[str, int]
    orphans: int = 0


class DescendantGone(Message, tag="MemberGone"):
    """From the host: a descendant that has a deputy has ended, and its parent has waited for it."""

    pid: int


class DescendantStopped(Message, tag="MemberStopped"):
    """From the host: a descendant that has a deputy was stopped or continued."""

    pid: int
    stopped: bool


class BodyStopped(Message, tag="BodyStopped"):
    """From the host: signal `signo` has stopped the root.  `turn` identifies the last SIGCONT before (see Signal)."""

    signo: int
    turn: int = 0


class BodyContinued(Message, tag="BodyContinued"):
    """From the host: the root was continued."""


class UsageReport(Message, tag="Usage"):
    """From the host: the root's CPU time and resident memory, and the run queue delay of the whole tree.

    `members`: the CPU seconds and resident bytes of each descendant, by PID.  `threads`: the ids of the tree's other
    threads, and of the descendants that `members` lacks.  `last_id`: the newest id in the jail; 0 from a host that does
    not know NextIds.  `tree_bytes`: the memory that a return of the whole tree takes; an estimate, unless the host is
    short of memory.
    """

    is_effect = False
    cpu_s: float
    rss_bytes: int
    run_delay_s: float = 0.0
    members: dict[int, tuple[float, int]] = {}
    threads: list[int] = []
    last_id: int = 0
    swap_bytes: int = 0
    tree_bytes: int = 0

    @property
    def memory_bytes(self) -> int:
        """The root's resident memory, and what is swapped out of the whole tree."""
        return self.rss_bytes + self.swap_bytes


class NextIds(Message, tag="NextIds"):
    """From home: give new children and threads the ids from `first` on."""

    is_effect = False
    first: int


class Capture(Message, tag="Capture"):
    """From home: stop the tree and send its state, for a restore in place or, if `is_for_point`, a recovery point.

    `is_for_recall`: the tree cannot stay, even if none of its calls is held.
    `registers`: the layout of home's vector registers, if the host has another.
    """

    is_for_point: bool = False
    is_for_recall: bool = False
    registers: XsaveLayout = ()


class Captured(Sectioned, tag="Captured"):
    """From the host: the encoded BodyState of the root, and in `members` those of its living descendants.

    `unread`: by relay, the input that the tree has not read; `links`: by relay, what /proc/PID/fd shows for it;
    `offsets`: by descriptor of the root; `zombies`: PID -> wait status.
    """

    state: bytes
    unread: dict[int, bytes]
    offsets: dict[str, int]
    links: dict[int, str]
    members: list[bytes] = []
    zombies: dict[int, int] = {}
    attributes: dict[int, Attributes] = {}
    processors: int = 0
    """Only a home shim of PREVIOUS_PROTOCOL reads it."""


class CapturedPart(Message, tag="CapturedPart"):
    """From the host: a piece of an encoded Captured that is too long for one frame."""

    data: bytes
    is_last: bool


class WantPages(Message, tag="WantPages"):
    """From home: send the memory of the captured tree.

    With `secret`, private memory goes by the page stream, for which home has connected, and only shared memory as
    Pages.  `held`: by PID, the pages from the rounds that the deputies still have.  `may_compress`: see PageStream.
    """

    secret: str = ""
    held: dict[int, list[tuple[int, int]]] = {}
    may_compress: bool = False


class Pages(Message, tag="Pages"):
    """From the host: part of the memory of the root, or of its descendant `pid`."""

    address: int
    data: bytes
    pid: int = 0


class PagesEnd(Message, tag="PagesEnd"):
    """From the host: all of the memory was sent, except `kept`, the part of WantPages.held that is still current."""

    kept: dict[int, list[tuple[int, int]]] = {}


class SendOn(Message, tag="SendOn"):
    """From home: freeze and dump the tree.  Send its pages to this port of the next host, and its images to home."""

    address: str
    port: int
    node: int
    migration_id: str
    token: str
    streamed: bool = False
    may_compress: bool = False
    converts_registers: bool = False


class Dumped(Sectioned, tag="Dumped"):
    """From the host: the tree is dumped and frozen, and its Images were sent.

    `keys`: by relay, its name in the images; `unread`, `offsets`: as in Captured; `personality`: see personality(2).
    `memory_bytes`: how much memory the page stream has to read, if it is used.
    """

    keys: dict[int, str]
    unread: dict[int, bytes]
    offsets: dict[str, int]
    personality: int = 0
    attributes: dict[int, Attributes] = {}
    memory_bytes: int = 0


class Resume(Message, tag="Resume"):
    """From home: a move has failed, or a recovery point is complete.  Let the body run on where it is.

    `keeps_tracking`: home has all of the captured memory; track the writes from here on, for the next point.
    """

    holds_packets = True  # the network of a stopped body drops them
    keeps_tracking: bool = False


class Resumed(Message, tag="Resumed"):
    """From the host: the body runs again, and all answers to earlier orders have been sent."""

    is_effect = False


class WatchSleep(Message, tag="WatchSleep"):
    """From home, which holds the body's output: send BodyAsleep once none of its threads computes.

    With `within_s`, send it then at the latest.  The host keeps this time, so that its silence releases nothing.
    """

    within_s: float | None = None


class BodyAsleep(Message, tag="BodyAsleep"):
    """From the host: the answer to WatchSleep."""

    is_effect = False
