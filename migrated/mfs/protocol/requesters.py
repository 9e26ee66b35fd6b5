"""The message by which a client of /mfs tells a file server who makes the following requests.  Pure.

A FUSE request has only a uid, which says neither the user's home nor its name there.  The message holds until the
next.  It gets no reply.
"""

import os
import struct
from typing import Final, NamedTuple

from migrated.mfs.protocol.fuse_constants import ROOT_ID, Opcode
from migrated.mfs.protocol.fuse_structs import Header, WireError
from migrated.mfs.protocol.fuse_wire import NO_ANSWER, name_at, request

_HOME: Final = struct.Struct("=I")


class Requester(NamedTuple):
    """A user of the node `home`, and the name of its account there.  0 and "" stand for unknown."""

    uid: int
    home: int = 0
    name: str = ""


def introduction(requester: Requester) -> bytes:
    """The whole message."""
    body = _HOME.pack(requester.home) + os.fsencode(requester.name) + b"\0"
    return request(Opcode.REQUESTER, NO_ANSWER, ROOT_ID, body, uid=requester.uid)


def introduced(header: Header, body: memoryview) -> Requester:
    """The reverse of `introduction`.  Raises WireError."""
    if len(body) < _HOME.size:
        raise WireError("a requester without its home")
    return Requester(header.uid, _HOME.unpack_from(body)[0], os.fsdecode(name_at(body, _HOME.size)[0]))
