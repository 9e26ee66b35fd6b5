"""The node daemon: discovery, membership, control socket, configuration, and the one composition root."""

__version__ = "0.2.0"
