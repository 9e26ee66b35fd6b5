"""The node daemon: discovery, membership, control socket, configuration, and the wiring of all services."""

from omdiscd import aliases
from omprotocol.alias_finder import AliasFinder

__version__ = "0.2.0"

AliasFinder("omdiscd", aliases).install()
