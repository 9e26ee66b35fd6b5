"""The control socket: its server, the callers' credentials and the registry of verbs."""
