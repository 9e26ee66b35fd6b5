"""Resolves a node given on the command line as a decimal or hexadecimal number, an address or a host name.

A number needs no daemon. A name is looked up first among the names that the nodes announce, then in the system's
resolver.
"""

import socket

from omprotocol.control import request
from omprotocol.errors import EXIT_NOT_FOUND, EXIT_USAGE, MosixError
from omprotocol.node_names import is_host, parse_number

MAX_NODE = 65535
FORMS = "number, hexadecimal number (0x0003), address or host name"


def node_number(text: str) -> int:
    """The number of the node that `text` names. May block on the daemon and on DNS.

    Raises MosixError: `improper-value`, `no-such-host`, `no-such-node`, `ambiguous-node`, or that of a request.
    """
    if is_host(text):
        return _node_of_host(text)
    number = parse_number(text)
    if number is None or not 1 <= number <= MAX_NODE:
        message = f"Error: Improper node number '{text[:40]}': give 1-{MAX_NODE}, an address or a host name"
        raise MosixError("improper-value", message, EXIT_USAGE)
    return number


def _node_of_host(host: str) -> int:
    if node := _ask("node.find", name=host):
        return node
    addresses = _resolve(host)
    for address in addresses:
        # node.whois also knows nodes that are in a static map but have never been seen.
        if node := _ask("node.find", name=address) or _ask("node.whois", address=address):
            return node
    if any(address.startswith("127.") for address in addresses):  # localhost, or Debian's 127.0.1.1 for this host
        return int(request("node.whois")["node"])
    if addresses:
        raise MosixError("no-such-node", f"Node at {host} is not configured: see showmap", EXIT_NOT_FOUND)
    if node := _ask("node.find", name=host.partition(".")[0]):
        return node
    raise MosixError("no-such-host", f"{host}: No Such Host-Name, and no node is called so: see showmap", EXIT_USAGE)


def _ask(verb: str, **args: str) -> int | None:
    try:
        return int(request(verb, args)["node"])
    except MosixError as error:
        if error.code != "no-such-node":
            raise
        return None


def _resolve(host: str) -> list[str]:
    try:
        return [str(entry[4][0]) for entry in socket.getaddrinfo(host, None, socket.AF_INET, socket.SOCK_STREAM)]
    except OSError, UnicodeError:
        return []
