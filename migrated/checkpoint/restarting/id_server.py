"""Lets a restarter, which lacks the right, choose the ids of the processes and threads that it creates."""

import contextlib
import os
import socket
from collections.abc import Container, Iterator
from typing import Final

from migrated.inplace.reserve_pids import read_counter
from migrated.inplace.restore_threads import next_id
from migrated.inplace.sessions import has_group
from omprotocol.timeouts import scaled

_ID_BYTES: Final = 4
_HOLD_S: Final = scaled(2.0)
"""After this time the kernel's counter is put back, even if the restarter has not used the id."""
_NEAR: Final = 64
"""The ids just ahead of the kernel's counter are as good as taken."""


def is_any_taken(ids: list[int]) -> bool:
    """Whether a job with these ids needs a PID namespace of its own."""
    last, limit = read_counter()
    return any(
        0 < one - last <= _NEAR or one >= limit or os.path.exists(f"/proc/{one}") or has_group(one) for one in ids
    )


def serve_ids(connection: socket.socket, allowed: Container[int]) -> None:
    """As root: serve `borrowed_id` until the restarter closes its end, or asks for another id.  Raises OSError."""
    while (wanted := int.from_bytes(connection.recv(_ID_BYTES), "little")) in allowed:
        connection.settimeout(_HOLD_S)
        with next_id(wanted):
            connection.send(b"!")
            with contextlib.suppress(TimeoutError):
                connection.recv(1, socket.MSG_PEEK)
        connection.settimeout(None)
        connection.recv(1)
        connection.send(b"!")


@contextlib.contextmanager
def borrowed_id(connection: socket.socket, wanted: int) -> Iterator[None]:
    """Like `next_id`, through the server at the other end of `connection`.  Raises OSError."""
    _call(connection, wanted.to_bytes(_ID_BYTES, "little"))
    try:
        yield
    finally:
        _call(connection, b"!")


def _call(connection: socket.socket, message: bytes) -> None:
    connection.send(message)
    if not connection.recv(1):
        raise ConnectionAbortedError("its old process ids cannot be chosen on this node")
