"""Lets a keeper, which lacks the right, choose the ids of the processes and threads that it creates."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Container, Iterator
from typing import Final

from migrated.inplace.restore_threads import next_id
from omprotocol.timeouts import scaled

_ID_BYTES: Final = 4
_HOLD_S: Final = scaled(2.0)
"""After this time the kernel's counter is put back, even if the keeper has not used the id."""


def serve_ids(line: socket.socket, allowed: Container[int]) -> None:
    """As root: serve `borrowed_id` until the keeper closes its end, or asks for another id.  Raises OSError."""
    while (wanted := int.from_bytes(line.recv(_ID_BYTES), "little")) in allowed:
        line.settimeout(_HOLD_S)
        with next_id(wanted):
            line.send(b"!")
            with contextlib.suppress(TimeoutError):
                line.recv(1, socket.MSG_PEEK)
        line.settimeout(None)
        line.recv(1)
        line.send(b"!")


@contextlib.contextmanager
def borrowed_id(line: socket.socket, wanted: int) -> Iterator[None]:
    """Like `next_id`, through the server at the other end of `line`.  Raises OSError."""
    _call(line, wanted.to_bytes(_ID_BYTES, "little"))
    try:
        yield
    finally:
        _call(line, b"!")


def _call(line: socket.socket, message: bytes) -> None:
    line.send(message)
    if not line.recv(1):
        raise ConnectionAbortedError("its old process ids cannot be chosen on this node")
