"""The messages and sections of pipes, and of a jobserver."""

import msgspec

from migrated.relay.packet_pipes import PacketPipe
from migrated.wire.messages import Captured, Dumped, Message, Prepare, Section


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
    """The internal pipes of a returning tree, and the links of all pipes that hold data."""

    carriers = (Captured,)
    own_pipes: list[InternalPipe] = []
    filled_pipes: list[str] = []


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
