"""The version of openmosixview, shown in its About dialog."""

from omprotocol.version import VERSION as VERSION
