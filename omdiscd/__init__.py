"""The node daemon: discovery, membership, control socket, configuration, and the wiring of all services."""

from omprotocol.version import VERSION

__version__ = VERSION
