"""What the two shims say about FIFOs whose other end has still to come, and about sizes."""

from __future__ import annotations

import msgspec

from migrated.relay.packet_pipes import PacketPipe
from migrated.wire.messages import Captured, Delivery, Dumped, Message, Prepare, Section


class FifoWanted(Message, tag="FifoWanted"):
    """The guest: the body waits at this FIFO for somebody at the other end, or has it open for reading and might.  Said
    again as long as that is so.

    `flags`: os.O_RDONLY or os.O_WRONLY, or os.O_RDWR when the family has both ends; and os.O_NONBLOCK.
    """

    relay: int
    path: str
    inode: int
    flags: int


class FifoFound(Message, tag="FifoFound"):
    """The guest: the body, which is stopped for a move, has this end of a FIFO, and no relay.  Void if it goes on."""

    end: FifoWanted


class FifoReady(Message, tag="FifoReady"):
    """Home: somebody is there; or not, which is said only to a writer who does not wait."""

    delivery = Delivery.URGENT
    relay: int
    is_there: bool = True


class FifoTaken(Message, tag="FifoTaken"):
    """The guest: the body has it open; the relay begins."""

    relay: int


class FifoLeft(Message, tag="FifoLeft"):
    """The guest: the body waits no longer."""

    relay: int


class OwnPipe(msgspec.Struct):
    """A pipe, and the writes or packets that nobody has read."""

    link: str
    size_bytes: int
    has_packets: bool
    parts: list[bytes]


class PacketPipes(Section):
    """The pipes in packet mode, which CRIU cannot dump as they are."""

    carriers = (Prepare, Dumped)
    packet_pipes: list[PacketPipe] = []


class InternalPipes(Section):
    """The pipes that a returning tree has for itself, and the links of all pipes and FIFOs that hold bytes."""

    carriers = (Captured,)
    own_pipes: list[OwnPipe] = []
    filled_pipes: list[str] = []
