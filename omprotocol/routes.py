"""Finds the interface through which this machine reaches an address, without sending anything."""

import socket
from ipaddress import IPv4Address

from omprotocol.errors import EXIT_NOT_FOUND, MosixError
from omprotocol.this_machine import own_addresses

_ANY_PORT = 9


def route_to(address: str) -> tuple[str, str]:
    """Return the outgoing interface and the source address for `address`. Raises MosixError `no-route`."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect((address, _ANY_PORT))
        except OSError as error:
            message = f"This machine cannot reach {address}: {error.strerror}. Set up its network first."
            raise MosixError("no-route", message, EXIT_NOT_FOUND) from None
        source = IPv4Address(probe.getsockname()[0])
    for name, own in own_addresses():
        if own == source:
            return name.partition(":")[0], str(source)
    raise MosixError("no-route", f"No interface has {source}, from which {address} is reached.", EXIT_NOT_FOUND)
