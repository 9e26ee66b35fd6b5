"""The node daemon: discovery, membership, control socket, configuration, and the wiring of all services."""

from omprotocol.alias_finder import AliasFinder
from omprotocol.version import VERSION

__version__ = VERSION

AliasFinder("omdiscd").install()
