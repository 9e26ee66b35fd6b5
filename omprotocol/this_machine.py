"""The addresses of this machine, and its entry in a node map.

Asks the kernel and the resolver; changes nothing.
"""

import ctypes
import fcntl
import socket
import struct
from ipaddress import IPv4Address

from omprotocol.errors import EXIT_FAILED, MosixError
from omprotocol.static_map import StaticMap, own_node, refuse_loopback
from omprotocol.text_files import place

_SIOCGIFCONF = 0x8912
_IFREQ = struct.Struct("16s16s8x")
_MAX_ADDRESSES = 1024


def resolve(host: str) -> str | None:
    """The IPv4 address of a host name, None for an unknown one."""
    try:
        return socket.gethostbyname(host)
    except OSError, ValueError, TypeError:  # ValueError, TypeError: characters that are invalid in a host name
        return None


def own_addresses() -> list[tuple[str, IPv4Address]]:
    """All IPv4 addresses of this machine with the names of their interfaces."""
    size = _IFREQ.size * _MAX_ADDRESSES
    buffer = bytearray(size)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket:
        # The kernel writes through the pointer, so it needs this very buffer.
        pointer = ctypes.addressof(ctypes.c_char.from_buffer(buffer))
        answer = fcntl.ioctl(any_socket, _SIOCGIFCONF, struct.pack("iP", size, pointer))
    length = struct.unpack("iP", answer)[0]
    found = []
    for name, data in _IFREQ.iter_unpack(bytes(buffer[: length - length % _IFREQ.size])):
        found.append((name.partition(b"\0")[0].decode(), IPv4Address(data[4:8])))
    return found


def find_own(table: StaticMap, node: int | None) -> tuple[int, IPv4Address, str]:
    """This machine's number, address and interface in a map. `node`, if given, is the number to look for.

    Raises MosixError `bad-map` or `not-mine`.
    """
    mine = [(name.partition(":")[0], address) for name, address in own_addresses()]
    where = place(table.source)
    if node is not None:
        listed = table.address_of(node)
        if listed is None:
            raise MosixError("not-mine", f"{where}node #{node} is not in the map", EXIT_FAILED)
        for name, address in mine:
            if address == listed or table.node_at(address) == node:
                if not address.is_loopback:
                    refuse_loopback(table)
                return node, address, name
        raise MosixError("not-mine", f"{where}node #{node} is at {listed}, not on this machine", EXIT_FAILED)
    refuse_loopback(table)
    for name, address in mine:
        found = table.node_at(address)
        if found is not None and not address.is_loopback:
            return found, address, name
    host = resolve(socket.gethostname()) or next((str(address) for _, address in mine), "0.0.0.0")
    own_node(table, IPv4Address(host))
    raise MosixError("not-mine", f"{where}this host's name resolves to {host}, which no interface has", EXIT_FAILED)
