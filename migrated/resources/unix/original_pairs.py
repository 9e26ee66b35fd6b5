"""Keeps the internal connections of a tree at home while it is away, so that it can get them back.

SO_PEERCRED names the process that has made a connection.  A new one could not name two processes, or one that has
ended or is not in the tree.
"""

import contextlib
import select
import socket
from collections.abc import Iterator, Sequence

from migrated.probe.sockets.state import copy_socket, polled
from migrated.probe.tree import Survey
from migrated.resources.unix.classify import internal_sockets, known_sockets
from migrated.resources.unix.details import connection_name, credentials_of
from migrated.resources.unix.messages import InternalSocket

SocketPair = tuple[socket.socket, socket.socket]


def original_pairs(tree: Survey, held: contextlib.ExitStack) -> Iterator[SocketPair]:
    """Copies of the pairs that the frozen root has not made alone, unless they are shut down.  Raises OSError."""
    descriptors = [one for process in tree.all_processes for one in process.descriptors]
    ends = {
        one.inode: (process.facts.pid, one.fd)
        for process in tree.all_processes
        for one in process.descriptors
        if one.kind == "socket"
    }
    known = known_sockets(descriptors)
    for inode in internal_sockets(descriptors, known):
        if inode < known[inode].peer:
            with contextlib.ExitStack() as copies:
                first, second = (copies.enter_context(copy_socket(*ends[end])) for end in (inode, known[inode].peer))
                is_roots = credentials_of(first)[0] == credentials_of(second)[0] == tree.facts.pid
                if not (is_roots or known[inode].shutdown):
                    held.enter_context(copies.pop_all())
                    yield first, second


def take_original(pairs: list[SocketPair], ends: Sequence[InternalSocket]) -> SocketPair | None:
    """Remove a pair from the list that has the type, peers and names of one or two `ends`, and return it."""
    wanted = [(end.type, end.peer_pid, end.name) for end in ends]
    for pair in pairs:
        for turned in (pair, (pair[1], pair[0])):
            if [(end.type, credentials_of(end)[0], connection_name(end)) for end in turned[: len(ends)]] == wanted:
                pairs.remove(pair)
                return turned
    return None


def reset_pair(pair: SocketPair) -> None:
    """Discard the data with which the tree has left, and give the pair the buffers of a new one.  Raises OSError."""
    with socket.socket(socket.AF_UNIX) as new:
        for end in pair:
            while polled(end, select.POLLIN) == select.POLLIN:
                end.recv(1 << 20, socket.MSG_DONTWAIT)
            for option in (socket.SO_SNDBUF, socket.SO_RCVBUF):
                end.setsockopt(socket.SOL_SOCKET, option, new.getsockopt(socket.SOL_SOCKET, option) // 2)
