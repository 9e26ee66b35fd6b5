"""The messages and sections of pipes and FIFOs."""

from __future__ import annotations

import msgspec

from migrated.relay.packet_pipes import PacketPipe
from migrated.wire.messages import Captured, Delivery, Dumped, Message, Prepare, Section


class FifoWanted(Message, tag="FifoWanted"):
    """From the host: the body waits for the other end of this FIFO, or has it open for reading and may wait.

    Repeated for as long as that holds.  `flags`: os.O_RDONLY, os.O_WRONLY, or os.O_RDWR if the tree has both ends;
    possibly with os.O_NONBLOCK.
    """

    relay: int
    path: str
    inode: int
    flags: int


class FifoFound(Message, tag="FifoFound"):
    """From the host: the body, frozen for a move, has this FIFO end without a relay.  Void if the move fails."""

    end: FifoWanted


class FifoReady(Message, tag="FifoReady"):
    """From home: the other end of the FIFO is open.  Only a non-blocking writer gets `is_there` False."""

    is_observable = True
    delivery = Delivery.URGENT
    relay: int
    is_there: bool = True


class FifoOpened(Message, tag="FifoTaken"):
    """From the host: the body has opened the FIFO, and the relay starts."""

    is_observable = True
    relay: int


class FifoWaitEnded(Message, tag="FifoLeft"):
    """From the host: the body no longer waits at the FIFO."""

    relay: int


class InternalPipe(msgspec.Struct):
    """An internal pipe and its unread chunks or packets."""

    link: str
    size_bytes: int
    has_packets: bool
    parts: list[bytes]


class PacketPipes(Section):
    """The pipes in packet mode, which CRIU cannot dump as they are."""

    carriers = (Prepare, Dumped)
    packet_pipes: list[PacketPipe] = []


class InternalPipes(Section):
    """The internal pipes of a returning tree, and the links of all pipes and FIFOs that hold data.

    `fifos`: by inode, the FIFOs that it has open.  Input from home is not among their contents.
    """

    carriers = (Captured,)
    own_pipes: list[InternalPipe] = []
    filled_pipes: list[str] = []
    fifos: dict[int, InternalPipe] = {}


class JobserverFifo(Section):
    """The path of the jobserver that a placed job's MAKEFLAGS name, if it is a FIFO."""

    carriers = (Prepare,)
    jobserver_path: bytes = b""


class JobserverPipe(Section):
    """The link of the pipe that stands for that FIFO on the host, if the job has opened it."""

    carriers = (Captured,)
    jobserver_link: str = ""


class JobserverOpened(Message, tag="JobserverOpened"):
    """From the host: the job has opened that FIFO for the first time."""

    inode: int


class TokenWanted(Message, tag="TokenWanted"):
    """From the host: the job waits for a token."""


class Tokens(Message, tag="Tokens"):
    """From home: one token, in answer to TokenWanted.  From the host: tokens that the job has released or not taken."""

    is_observable = True
    tokens: bytes
