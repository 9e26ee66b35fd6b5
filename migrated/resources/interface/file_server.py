"""What the kinds of resource give to the file server of a session."""

import socket
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import TypedDict

from migrated.mfs.server.locks import Locks
from migrated.mfs.server.shared_descriptions import SharedDescription


class FileServerArguments(TypedDict, total=False):
    """The arguments of `mfs.server.server.serve` that the kinds provide, each by one kind."""

    closed_files: socket.socket
    common: Sequence[SharedDescription]
    directory_notices: socket.socket
    kernel_files: Sequence[int]
    locks: Locks


@dataclass(frozen=True)
class FileServerPart:
    """One kind's part.  `arguments` is called in the server's process, once the tree is frozen.

    The server inherits `sockets`, and the shim closes them after the fork.
    """

    arguments: Callable[[], FileServerArguments]
    sockets: Sequence[socket.socket] = ()
