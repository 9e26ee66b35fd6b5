"""What the two shims say about FIFOs whose other end has still to come, and about sizes."""

from __future__ import annotations

import msgspec


class FifoWanted(msgspec.Struct, tag="FifoWanted", tag_field="t"):
    """The guest: the body waits at this FIFO for somebody at the other end, or has it open for reading and might.  Said
    again as long as that is so.

    `flags`: os.O_RDONLY or os.O_WRONLY, or os.O_RDWR when the family has both ends; and os.O_NONBLOCK.
    """

    relay: int
    path: str
    inode: int
    flags: int


class FifoFound(msgspec.Struct, tag="FifoFound", tag_field="t"):
    """The guest: the body, which is stopped for a move, has this end of a FIFO, and no relay.  Void if it goes on."""

    end: FifoWanted


class FifoReady(msgspec.Struct, tag="FifoReady", tag_field="t"):
    """Home: somebody is there; or not, which is said only to a writer who does not wait."""

    relay: int
    is_there: bool = True


class FifoTaken(msgspec.Struct, tag="FifoTaken", tag_field="t"):
    """The guest: the body has it open; the relay begins."""

    relay: int


class FifoLeft(msgspec.Struct, tag="FifoLeft", tag_field="t"):
    """The guest: the body waits no longer."""

    relay: int


class PipeResized(msgspec.Struct, tag="PipeResized", tag_field="t"):
    """The guest, before a move: the body has set the size of this pipe or FIFO."""

    relay: int
    size_bytes: int


FifoMessage = PipeResized | FifoWanted | FifoFound | FifoReady | FifoTaken | FifoLeft
"""`relay`: a number that the guest has made up, or that of a relay whose last writer at home has gone."""
