"""The node daemon: discovery, membership, control socket, configuration, and the wiring of all services."""

__version__ = "0.2.0"
