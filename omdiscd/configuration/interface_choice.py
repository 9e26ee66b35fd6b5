"""Chooses the interface of a daemon for which none is configured."""

import contextlib
from collections import Counter
from collections.abc import Iterable
from ipaddress import IPv4Address
from pathlib import Path

from omdiscd.configuration.config import NetworkSection
from omdiscd.configuration.known_nodes_file import load_known_nodes
from omdiscd.io.interfaces import default_interface, default_interfaces, interface_names, present_interfaces
from omprotocol.errors import MosixError
from omprotocol.routes import route_to

_ROUTES_ASKED = 8


def choose_interface(network: NetworkSection, state_dir: Path, key: bytes) -> str:
    """The interface towards the seeds and the nodes that this node has known.  Blocks.  Raises MosixError, OSError."""
    known = [one.address for one in load_known_nodes(state_dir, key)]
    has_met_others = len(known) > 1  # the list includes this node
    return interface_towards([*network.seeds, *(known if has_met_others else ())], network.address)


def interface_towards(nodes: Iterable[str], own_address: str = "") -> str:
    """The interface in whose network most of these addresses are, else that with their route, else the default one.

    If `own_address` is given, the interface must have it.
    """
    names = dict.fromkeys((*default_interfaces(), *interface_names()))  # the first wins among equals
    usable = {one.name: one for one in present_interfaces(tuple(names)) if not one.is_loopback}
    if own_address:
        return next((name for name in usable if present_interfaces((name,), own_address)), None) or default_interface()
    others = sorted({int(IPv4Address(node)) for node in nodes} - {one.address for one in usable.values()})
    votes = Counter(name for name, one in usable.items() for address in others if one.reaches(address))
    for address in () if votes else others[:_ROUTES_ASKED]:
        with contextlib.suppress(MosixError):  # there is no route
            votes[route_to(str(IPv4Address(address)))[0]] += 1
    return next((name for name, _ in votes.most_common() if name in usable), None) or default_interface()
