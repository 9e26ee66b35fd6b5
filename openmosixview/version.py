"""The version of openmosixview, shown in its About dialog."""

VERSION = "0.2.0"
