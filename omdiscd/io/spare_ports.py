"""Borrows a TCP port from the range for guests, which the firewalls between nodes already allow."""

import errno
import socket
from collections.abc import Iterable

from omprotocol.errors import MosixError


def listen_on_first_free(address: str, ports: Iterable[int]) -> socket.socket:
    """A non-blocking listener on the first of `ports` that is free. Raises MosixError `no-port`, OSError."""
    for port in ports:
        try:
            listener = socket.create_server((address, port))
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
        else:
            listener.setblocking(False)
            return listener
    raise MosixError("no-port", "All TCP ports for guests are in use ([migration] first_port, last_port).")
