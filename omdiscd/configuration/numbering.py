"""How addresses become node numbers: by openMosix's rule, or by a static map.

With a map (`openmosix.map` in the configuration directory) only the nodes in it belong to the cluster, and
each has the number the map gives it. Without one the number is the low 16 bits of the primary address.
"""

import random
from collections.abc import Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address
from itertools import islice
from pathlib import Path

from omdiscd.configuration.config import SEEDS_MAX
from omdiscd.io.interfaces import Interface
from omprotocol.errors import EXIT_FAILED, MosixError
from omprotocol.map_files import is_boot_link, read_map
from omprotocol.static_map import StaticMap


@dataclass(frozen=True)
class Numbering:
    """The rule in force; `table` is the static map, None in discovery mode."""

    table: StaticMap | None = None

    def number_of(self, address: int) -> int | None:
        """Return the node number of an address (an integer), None when it belongs to no node of this cluster."""
        if self.table is not None:
            return self.table.node_at(IPv4Address(address))
        return address & 0xFFFF or None

    def own(self, interfaces: Sequence[Interface]) -> tuple[int, list[Interface]]:
        """Return this node's number, and the interfaces reordered so that the one that determines it is first.

        Raises MosixError `bad-address` or `not-in-map`.
        """
        for interface in interfaces if self.table is not None else interfaces[:1]:
            number = self.number_of(interface.address)
            if number is not None:
                return number, [interface, *(other for other in interfaces if other is not interface)]
        address = IPv4Address(interfaces[0].address)
        if self.table is None:
            message = f"The address {address} gives node number 0. Use another address, or number the nodes with setpe."
            raise MosixError("bad-address", message, EXIT_FAILED)
        message = (
            f"{self.table.source}: The map is well-formatted, but my IP address ({address}) is not there! "
            "Add it, name another interface with -i, or drop the map with setpe -off."
        )
        raise MosixError("not-in-map", message, EXIT_FAILED)

    def seeds(self, own: int) -> tuple[int, ...]:
        """Return the addresses of other nodes in the map to contact first; a random SEEDS_MAX of them from a larger
        map.
        """
        if self.table is None:
            return ()
        others = [int(address) for node, address in islice(self.table.nodes(), 65536) if node != own]
        return tuple(others if len(others) <= SEEDS_MAX else random.sample(others, SEEDS_MAX))


def load_numbering(path: Path) -> Numbering:
    """Read the map, or number by address if there is none. Raises MosixError `bad-map`. Blocks on files and DNS."""
    try:
        return Numbering(read_map(path.readlink() if is_boot_link(path) else path))
    except FileNotFoundError:
        return Numbering()
    except OSError as error:
        raise MosixError("bad-map", f"{path}: cannot be read: {error.strerror}", EXIT_FAILED) from None
