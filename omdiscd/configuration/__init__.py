"""The configuration files of a node, and the settings that the daemon is started with."""
